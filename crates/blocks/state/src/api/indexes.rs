//! [`IndexKeeper`]: the background task that gives a store the indexes of its component, and what it tells operators.

use crate::{AnyStore, Declaration, Index, IndexStatus, metrics::INDEX_READY};
use outrigger_kernel::World;
use outrigger_server::{
    Component, Host,
    metrics::Sample,
    problems::{ListedProblem, Severity},
    registry::forward::local_hosts,
};
use parking_lot::Mutex;
use std::{
    sync::{Arc, Once},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The pause after a step that has failed.
const RETRY_DELAY: Duration = Duration::from_secs(10);

/// Every store that can have indexes has one. Without declared indexes, its task ends once those of earlier files are dropped.
#[derive(Debug)]
pub(crate) struct IndexKeeper {
    task: Arc<Task>,
    /// It starts once the component is in use, so a reload that is refused changes nothing.
    started: Once,
    stop: CancellationToken,
}

#[derive(Debug)]
struct Task {
    store: AnyStore,
    declared: Declaration,
    /// One for each declared index, from the first step on.
    statuses: Mutex<Vec<IndexStatus>>,
}

impl IndexKeeper {
    pub(super) fn new(store: AnyStore, declared: Declaration) -> Self {
        let task = Arc::new(Task { store, declared, statuses: Mutex::default() });
        Self { task, started: Once::new(), stop: CancellationToken::new() }
    }

    pub(super) fn indexes(&self) -> &[Index] {
        &self.task.declared.indexes
    }

    pub(crate) fn start(&self, world: &Arc<dyn World>) {
        self.started.call_once(|| {
            let keeping = Arc::clone(&self.task).run(Arc::clone(world));
            let keeping = self.stop.clone().run_until_cancelled_owned(keeping);
            drop(world.spawn("state indexes", Box::pin(async { keeping.await.unwrap_or(()) })));
        });
    }

    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }

    fn statuses(&self) -> impl Iterator<Item = (&Index, IndexStatus)> {
        let statuses = self.task.statuses.lock().clone();
        self.indexes().iter().zip(statuses)
    }
}

impl Component for IndexKeeper {}

impl Drop for IndexKeeper {
    fn drop(&mut self) {
        self.stop();
    }
}

impl Task {
    async fn run(self: Arc<Self>, world: Arc<dyn World>) {
        let Some(store) = self.store.indexed() else { return };
        loop {
            let began = world.mono();
            let pause = match store.keep_indexes(&self.declared).await {
                Ok(upkeep) => {
                    *self.statuses.lock() = upkeep.statuses;
                    let Some(pause) = upkeep.pause else { return };
                    // A build leaves half of the time to the app's work.
                    if pause.is_zero() { world.mono().since(began) } else { pause }
                }
                Err(fault) => {
                    self.note_failure(&fault.to_string());
                    RETRY_DELAY
                }
            };
            world.sleep(pause).await;
        }
    }

    /// An outage does not make an index incomplete, so one that was ready stays so.
    fn note_failure(&self, why: &str) {
        let mut statuses = self.statuses.lock();
        statuses.resize(self.declared.indexes.len(), IndexStatus::Building(None));
        for status in statuses.iter_mut().filter(|status| **status != IndexStatus::Ready) {
            *status = IndexStatus::Blocked(why.to_owned());
        }
    }
}

/// The declared indexes of the app that queries cannot use.
pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let app = host.storage_name();
    let mut problems = Vec::new();
    for (store, keeper) in host.components.load().of::<IndexKeeper>() {
        for (index, status) in keeper.statuses() {
            let (kind, cause) = match status {
                IndexStatus::Ready => continue,
                IndexStatus::Building(None) => ("index-building", "it is being built".to_owned()),
                IndexStatus::Building(Some(entries)) => (
                    "index-building",
                    format!("it is being built, and has {entries} entries so far"),
                ),
                IndexStatus::Blocked(why) => ("index-blocked", why),
            };
            let what = format!("queries of {store} cannot use the index {} yet", index.name());
            let problem = ListedProblem::new(Severity::Warning, kind, &app, what).cause(cause);
            problems.push(problem.about("target", store));
        }
    }
    problems
}

/// Whether each index is ready that an app of this process declares.
pub(crate) fn samples(host: &Arc<Host>) -> Vec<Sample> {
    let mut samples = Vec::new();
    for host in local_hosts(host) {
        for (store, keeper) in host.components.load().of::<IndexKeeper>() {
            samples.extend(keeper.statuses().map(|(index, status)| Sample {
                gauge: INDEX_READY,
                labels: vec![host.storage_name().into(), store.clone(), index.name().to_owned()],
                value: if status == IndexStatus::Ready { 1.0 } else { 0.0 },
            }));
        }
    }
    samples
}
