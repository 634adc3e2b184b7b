//! Open-loop load: each call is due at a fixed instant, regardless of the calls before it.
//!
//! A call's latency is counted from when it was due. A call that is not answered within the caller's limit is
//! cancelled, and its connection closed.

use anyhow::Result;
use bytes::Bytes;
use http_body_util::{BodyExt, Empty};
use hyper_util::{
    client::legacy::{Client, connect::HttpConnector},
    rt::{TokioExecutor, TokioTimer},
};
use std::time::Duration;
use tokio::{
    runtime::Builder,
    task::JoinSet,
    time::{Instant, sleep_until, timeout_at},
};

/// The result of one call.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CallResult {
    /// When the call was due, since the start.
    pub(crate) due: Duration,
    pub(crate) took: Duration,
    /// The HTTP status; 0 if there was no response.
    pub(crate) status: u16,
}

/// An open-loop load on one URL.
#[derive(Clone, Debug)]
pub(crate) struct Flood {
    pub(crate) url: String,
    /// The consecutive phases: calls per second, and duration.
    pub(crate) steps: Vec<(f64, Duration)>,
    pub(crate) limit: Duration,
}

impl Flood {
    pub(crate) fn new(port: u16, path: &str, limit: Duration) -> Self {
        let url = format!("http://127.0.0.1:{port}{path}");
        Self { url, steps: Vec::new(), limit }
    }

    pub(crate) fn then(mut self, rate: f64, time: Duration) -> Self {
        self.steps.push((rate, time));
        self
    }

    /// Runs all the loads at the same time.
    pub(crate) fn run_all(floods: Vec<Self>) -> Result<Vec<CallResults>> {
        Builder::new_multi_thread().worker_threads(2).enable_all().build()?.block_on(async {
            let mut running = Vec::new();
            for flood in floods {
                running.push(tokio::spawn(flood.run()));
            }
            let mut all = Vec::new();
            for one in running {
                all.push(one.await??);
            }
            Ok(all)
        })
    }

    pub(crate) fn run_alone(self) -> Result<CallResults> {
        Self::run_all(vec![self])?.pop().ok_or_else(|| anyhow::anyhow!("no load"))
    }

    async fn run(self) -> Result<CallResults> {
        let client: Client<HttpConnector, Empty<Bytes>> = Client::builder(TokioExecutor::new())
            .pool_timer(TokioTimer::new())
            .pool_idle_timeout(Duration::from_secs(10))
            .build_http();
        let url: http::Uri = self.url.parse()?;
        let begun = Instant::now();
        let mut tasks = JoinSet::new();
        let mut from = Duration::ZERO;
        let mut results = Vec::new();
        for (rate, time) in &self.steps {
            let mut number = 0_u32;
            loop {
                let at = Duration::from_secs_f64(f64::from(number) / rate);
                if at >= *time {
                    break;
                }
                number += 1;
                let due = from + at;
                sleep_until(begun + due).await;
                let client = client.clone();
                let url = url.clone();
                let limit = self.limit;
                tasks.spawn(async move {
                    let called = timeout_at(begun + due + limit, async {
                        let answer = client.get(url).await.ok()?;
                        let status = answer.status().as_u16();
                        answer.into_body().collect().await.ok()?;
                        Some(status)
                    });
                    let status = called.await.ok().flatten().unwrap_or(0);
                    CallResult { due, took: begun.elapsed() - due, status }
                });
                while let Some(result) = tasks.try_join_next() {
                    results.push(result?);
                }
            }
            from += *time;
        }
        while let Some(result) = tasks.join_next().await {
            results.push(result?);
        }
        results.sort_by_key(|result| result.due);
        Ok(CallResults(results))
    }
}

/// The results of the calls of one load.
#[derive(Clone, Debug)]
pub(crate) struct CallResults(pub(crate) Vec<CallResult>);

impl CallResults {
    /// The calls that were due in this interval.
    pub(crate) fn between(&self, from: Duration, to: Duration) -> Self {
        let within = self.0.iter().filter(|result| result.due >= from && result.due < to);
        Self(within.copied().collect())
    }

    pub(crate) fn len(&self) -> f64 {
        self.0.len() as f64
    }

    /// How many were answered with 200.
    pub(crate) fn good(&self) -> f64 {
        self.0.iter().filter(|result| result.status == 200).count() as f64
    }

    /// The share of calls that were answered with 200.
    pub(crate) fn goodput(&self) -> f64 {
        self.good() / self.len().max(1.0)
    }

    /// A latency quantile of the successful calls, in nanoseconds.
    pub(crate) fn quantile(&self, share: f64) -> f64 {
        let good = self.0.iter().filter(|result| result.status == 200);
        let mut took: Vec<f64> = good.map(|result| result.took.as_secs_f64() * 1e9).collect();
        took.sort_by(f64::total_cmp);
        let at = (took.len() as f64 * share) as usize;
        took.get(at.min(took.len().saturating_sub(1))).copied().unwrap_or(f64::NAN)
    }

    /// The seconds after `from` until the start of five consecutive seconds with this goodput; `None` if there are
    /// none.
    pub(crate) fn recovered(&self, from: Duration, until: Duration, goodput: f64) -> Option<u64> {
        let second = Duration::from_secs(1);
        let count = (until - from).as_secs();
        let is_good: Vec<bool> = (0..count)
            .map(|at| {
                let begin = from + second * u32::try_from(at).unwrap_or(u32::MAX);
                self.between(begin, begin + second).goodput() >= goodput
            })
            .collect();
        let at = is_good.windows(5).position(|five| five.iter().all(|is_good| *is_good))?;
        u64::try_from(at).ok()
    }
}
