//! Load on the default `statestore` through a sidecar. No request is retried, and every acknowledged write is read again at the end.

use crate::harness::{Endpoint, until};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{
    fmt,
    sync::{
        Arc, Mutex, MutexGuard, PoisonError,
        atomic::{AtomicBool, AtomicU64, Ordering},
    },
    thread::{self, JoinHandle},
    time::{Duration, Instant},
};

const STATE: &str = "/v1.0/state/statestore";
const CLIENTS: usize = 4;
/// The pause of a client between two rounds. The whole test cluster may have only two cores.
const PAUSE: Duration = Duration::from_millis(50);
/// How many further writes show that work goes on. More than can be in progress.
const PROGRESS_WRITES: usize = 10 * CLIENTS;
const KEYS_PER_CHECK: usize = 200;
const FAILURES_SHOWN: usize = 10;

/// Clients that each write a new key and read it back, again and again.
pub(crate) struct Load {
    shared: Arc<Shared>,
    clients: Vec<JoinHandle<()>>,
}

struct Shared {
    sidecar: Endpoint,
    /// Further paths that each round reads.
    paths: Vec<String>,
    began: Instant,
    is_stopped: AtomicBool,
    record: Mutex<Record>,
}

#[derive(Default)]
struct Record {
    /// The keys in the order of their acknowledgements, each with its time. A key is also its own value.
    acknowledged: Vec<(String, Duration)>,
    failures: Vec<String>,
    /// The keys that a successful read has missed right after their acknowledgement.
    stale: Vec<String>,
}

/// What the clients have seen.
#[derive(Debug)]
pub(crate) struct Report {
    pub(crate) acknowledged: usize,
    pub(crate) failures: Vec<String>,
    /// The longest time without an acknowledged write.
    pub(crate) longest_gap: Duration,
}

impl Load {
    /// Returns once writes are acknowledged.
    pub(crate) fn start(sidecar: Endpoint) -> Result<Self> {
        Self::also_reading(sidecar, &[])
    }

    /// Like [`Load::start`], with clients that also expect 200 from each of `paths`.
    pub(crate) fn also_reading(sidecar: Endpoint, paths: &[&str]) -> Result<Self> {
        #[expect(clippy::disallowed_methods, reason = "real pods run in real time")]
        let began = Instant::now();
        let shared = Arc::new(Shared {
            sidecar,
            paths: paths.iter().copied().map(str::to_owned).collect(),
            began,
            is_stopped: AtomicBool::new(false),
            record: Mutex::default(),
        });
        let mut load = Self { shared, clients: Vec::new() };
        for _ in 0..CLIENTS {
            let shared = Arc::clone(&load.shared);
            load.clients.push(thread::Builder::new().spawn(move || shared.run())?);
        }
        load.wait_for_progress()?;
        Ok(load)
    }

    fn wait_for_progress(&self) -> Result<()> {
        let goal = self.shared.record().acknowledged.len() + PROGRESS_WRITES;
        until("acknowledged writes", || {
            let record = self.shared.record();
            ensure!(
                record.acknowledged.len() >= goal,
                "the last failure: {:?}",
                record.failures.last()
            );
            Ok(())
        })
    }

    /// Waits until work goes on, and stops the clients. Fails if an acknowledged write is missing.
    pub(crate) fn finish(mut self) -> Result<Report> {
        self.wait_for_progress()?;
        self.shared.is_stopped.store(true, Ordering::Relaxed);
        for client in self.clients.drain(..) {
            client.join().ok().context("a client has panicked")?;
        }
        let Record { acknowledged, failures, stale } = std::mem::take(&mut *self.shared.record());
        ensure!(stale.is_empty(), "reads have missed acknowledged writes: {stale:?}");
        for chunk in acknowledged.chunks(KEYS_PER_CHECK) {
            let keys: Vec<&str> = chunk.iter().map(|(key, _)| key.as_str()).collect();
            let response =
                self.shared.sidecar.post(&format!("{STATE}/bulk"), &json!({ "keys": keys }))?;
            let items: Vec<Value> =
                serde_json::from_value(response.json()).with_context(|| response.text())?;
            for key in keys {
                let item = items.iter().find(|item| item["key"] == key);
                ensure!(
                    item.is_some_and(|item| item["data"] == key),
                    "the acknowledged write of {key} is lost: {item:?}"
                );
            }
        }
        let gaps = acknowledged.windows(2).map(|pair| pair[1].1.saturating_sub(pair[0].1));
        Ok(Report {
            acknowledged: acknowledged.len(),
            failures,
            longest_gap: gaps.max().unwrap_or_default(),
        })
    }
}

impl Drop for Load {
    fn drop(&mut self) {
        self.shared.is_stopped.store(true, Ordering::Relaxed);
    }
}

impl Shared {
    fn record(&self) -> MutexGuard<'_, Record> {
        self.record.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn run(&self) {
        // One count for all loads, so that a write of an earlier load cannot hide a loss.
        static KEYS: AtomicU64 = AtomicU64::new(0);
        while !self.is_stopped.load(Ordering::Relaxed) {
            let key = format!("load-{}", KEYS.fetch_add(1, Ordering::Relaxed));
            if let Err(error) = self.round(&key) {
                self.record()
                    .failures
                    .push(format!("after {:.1?}: {error:#}", self.began.elapsed()));
            }
            thread::sleep(PAUSE);
        }
    }

    fn round(&self, key: &str) -> Result<()> {
        // This fails for a key that exists, and so shows a write that is applied twice.
        let item = json!({ "key": key, "value": key, "options": { "concurrency": "first-write" } });
        let saved = self.sidecar.post(STATE, &json!([item]))?;
        ensure!(saved.status == 204, "a write got {}: {}", saved.status, saved.text());
        self.record().acknowledged.push((key.to_owned(), self.began.elapsed()));
        let read = self.sidecar.get(&format!("{STATE}/{key}"))?;
        ensure!(read.status < 300, "a read got {}: {}", read.status, read.text());
        if read.json() != key {
            self.record().stale.push(key.to_owned());
        }
        for path in &self.paths {
            let response = self.sidecar.get(path)?;
            ensure!(response.status == 200, "{path} got {}: {}", response.status, response.text());
        }
        Ok(())
    }
}

impl Report {
    pub(crate) fn ensure_no_failure(&self) -> Result<()> {
        ensure!(self.failures.is_empty(), "{self}");
        Ok(())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { acknowledged, failures, longest_gap } = self;
        write!(
            f,
            "{acknowledged} writes acknowledged and found, {} failed requests, longest gap {longest_gap:.1?}",
            failures.len()
        )?;
        failures.iter().take(FAILURES_SHOWN).try_for_each(|failure| write!(f, "\n  {failure}"))
    }
}
