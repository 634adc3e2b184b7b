//! The description of the block, and its part in the life of a process.

use crate::{
    api::{self, codes},
    busy,
    command::Command,
    failing,
    insight::{Insight, Served},
    messages::slos::SloStatus,
    metrics,
    recorder::Recorder,
    slo::{known_apps::KnownApps, status::Slos},
};
use outrigger_command::CommandSet;
use outrigger_kernel::{BoxFuture, Deadline, StorageName, within};
use outrigger_keyspace::{Space, StoreFault};
use outrigger_server::{
    Block, Blocks, Description, FromStore, Host,
    metrics::Sample,
    ownership::{Owned, StoredRow},
    problems::{Apps, ListedProblem, Severity, most_urgent},
    roles::{Diagnostics, Erasure, Lifecycle, Roles, Scaling, Storage},
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, atomic::Ordering},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long the end of an app waits for its last counts to be written.
const FLUSH_TIMEOUT: Duration = Duration::from_millis(500);

/// The block of counts, traces and SLOs.
#[derive(Debug)]
pub struct InsightBlock;

/// A [part](outrigger_server::metrics::Metrics::part) of the process: the bytes that counts may take in the store. With 0, or
/// without it, nothing is recorded.
#[derive(Clone, Copy, Debug)]
pub struct HistorySize(pub u64);

/// The status of the SLOs of `apps`.
async fn statuses(host: &Arc<Host>, apps: &Apps) -> Result<Vec<SloStatus>, StoreFault> {
    let Ok(insight) = Insight::of(host) else { return Ok(Vec::new()) };
    let evaluated = Box::pin(insight.slos.evaluate(Some(host))).await?.into_iter();
    Ok(evaluated.map(|slo| slo.status).filter(|status| apps.contains(&status.app)).collect())
}

fn problems(slo: SloStatus) -> Vec<ListedProblem> {
    let SloStatus { name, app, alert, last_failure, webhook_failure, .. } = slo;
    let new = |severity, kind, what: String, since| {
        let problem = ListedProblem { since, ..ListedProblem::new(severity, kind, &app, what) };
        problem.next(format!("outrigger slo show {name}")).about("slo", &name)
    };
    let alert = alert.map(|alert| {
        let severity = if alert.severity == "page" { Severity::Error } else { Severity::Warning };
        let last =
            last_failure.map(|last| format!("; last: {}: {}", last.what, last.failure.cause));
        let problem = new(severity, "slo-alert", format!("the SLO {name} is at risk"), alert.since);
        problem.cause(alert.reason + &last.unwrap_or_default())
    });

    let webhook = webhook_failure.map(|failure| {
        let what = format!("the alerts of the SLO {name} do not reach its webhook");
        new(Severity::Warning, "webhook-failing", what, Some(failure.time)).cause(failure.cause)
    });
    alert.into_iter().chain(webhook).collect()
}

impl Block for InsightBlock {
    fn describe(&self) -> Description {
        Description {
            name: "insight",
            routes: api::ROUTES,
            errors: codes::ALL,
            gauges: &metrics::GAUGES,
            commands: Some(CommandSet::of::<Command>()),
            tables: Some(0x0900..=0x09ff),
            ..Description::default()
        }
    }

    fn roles(&self) -> Roles {
        Roles {
            lifecycle: Some(&Self),
            storage: Some(&Self),
            erasure: Some(&Self),
            diagnostics: Some(&Self),
            scaling: Some(&Self),
            ..Roles::default()
        }
    }
}

impl Lifecycle for InsightBlock {
    fn open(&self, host: &Host, space: &Space) {
        let process = host.metrics.node();
        let bytes = process.part().get().map_or(0, |HistorySize(bytes)| *bytes);
        let insight: &Arc<Insight> = process.part().get_or_init(|| {
            let recorder = Recorder::new(space.clone(), bytes);
            let slos = Slos::new(space.clone());
            Arc::new(Insight { recorder, slos, served: Mutex::default() })
        });
        if bytes > 0 {
            host.metrics.observe_with(insight.recorder.observer(host.storage_name()));
        }
    }

    fn reload<'a>(&self, host: &'a Arc<Host>, _: bool) -> BoxFuture<'a, ()> {
        if let Ok(insight) = Insight::of(host) {
            let Served { hosts, running } = &mut *insight.served.lock();
            if !hosts.iter().any(|served| served.as_ptr() == Arc::as_ptr(host)) {
                hosts.push(Arc::downgrade(host));
            }

            running.get_or_insert_with(|| {
                let stop = CancellationToken::new();
                let running =
                    stop.clone().run_until_cancelled_owned(Box::pin(Arc::clone(insight).run()));
                drop(
                    host.world
                        .spawn("insight", Box::pin(async { running.await.unwrap_or_default() })),
                );
                stop.drop_guard()
            });
        }
        Box::pin(async {})
    }

    fn closed<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Ok(insight) = Insight::of(host) else { return };
            if !host.is_store_unavailable() {
                let deadline = Deadline::after(&*host.world, FLUSH_TIMEOUT);
                let _ = within(&*host.world, deadline, insight.recorder.flush()).await;
            }
            let Served { hosts, running } = &mut *insight.served.lock();
            hosts.retain(|served| !std::ptr::eq(served.as_ptr(), host));
            if hosts.is_empty() {
                *running = None;
            }
        })
    }
}

impl Storage for InsightBlock {
    fn ownership(&self, row: StoredRow<'_>) -> Owned {
        crate::ownership::of(row)
    }
}

impl Erasure for InsightBlock {
    fn erase_quotes<'a>(
        &self,
        space: &'a Space,
        _: &'static Blocks,
    ) -> BoxFuture<'a, Result<(), StoreFault>> {
        Box::pin(crate::quotes::erase(space))
    }

    fn forget_quotes<'a>(&self, host: &'a Host) -> BoxFuture<'a, ()> {
        Box::pin(async move {
            let Ok(insight) = Insight::of(host) else { return };
            insight.recorder.spans.clear();
            insight.slos.clear_cache().await;
        })
    }
}

impl Diagnostics for InsightBlock {
    fn stored_problems<'a>(
        &self,
        host: &'a Arc<Host>,
        apps: &'a Apps,
    ) -> FromStore<'a, ListedProblem> {
        Box::pin(async move {
            let Ok(insight) = Insight::of(host) else { return Ok(Vec::new()) };
            let mut listed = failing::problems(&insight.recorder.space, apps).await?;
            let slos = statuses(host, apps).await?;
            let known_apps = KnownApps::gather(host, &insight.slos).await;
            listed.extend(most_urgent(
                slos.iter().filter_map(|slo| known_apps.problem(slo)).collect(),
            ));
            let alerts = slos.into_iter().flat_map(problems);
            listed.extend(most_urgent(alerts.collect()));
            Ok(listed)
        })
    }

    fn gauges<'a>(&self, host: &'a Arc<Host>, apps: &'a Apps) -> FromStore<'a, Sample> {
        Box::pin(async move {
            let dropped = Insight::of(host)
                .map(|insight| metrics::dropped(insight.recorder.dropped.load(Ordering::Relaxed)));
            Ok(statuses(host, apps)
                .await?
                .iter()
                .flat_map(metrics::of_slo)
                .chain(dropped)
                .collect())
        })
    }
}

impl Scaling for InsightBlock {
    fn is_busy<'a>(&self, host: &'a Host, app: &'a str) -> BoxFuture<'a, Result<bool, StoreFault>> {
        Box::pin(async move {
            let Ok(insight) = Insight::of(host) else { return Ok(false) };
            busy::is_busy(&insight.recorder.space, &StorageName::from_text(app)).await
        })
    }
}
