//! The Gateway API: each Gateway of our class gets pods, and those get their routes through the feed.
//!
//! ```text
//!   watches --> Cluster --> plan --+--> files --> feed --> the Gateway's pods     on every replica
//!                                  `--> writes --> API server                     on the leader
//! ```
//!
//! | file | what |
//! |---|---|
//! | `cluster.rs`, `watches.rs` | the objects that a plan is made from, and how they are kept current |
//! | `plan/` | all decisions, as a function of those objects |
//! | `documents.rs`, `compiler.rs` | the files that pods get, and their check by the code that pods run |
//! | `writer.rs` | the requests to the API server |

mod cluster;
mod compiler;
mod documents;
mod plan;
#[cfg(test)]
mod tests;
mod watches;
mod writer;

use crate::context::Context;
use cluster::Refusals;
use compiler::Compiler;
use outrigger_kernel::{BoxFuture, StorageName};
use plan::Write;
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;
use watches::Watches;

/// Changes that arrive within this time go into one plan.
const DEBOUNCE: Duration = Duration::from_millis(50);
/// The pause after a plan or a write has failed.
const RETRY_AFTER: Duration = Duration::from_secs(3);

/// The files of each gateway by their paths, by its app.
type FilesOfGateways = BTreeMap<StorageName, Arc<BTreeMap<String, Vec<u8>>>>;

/// The running part of the controller.
pub(crate) struct Gateways {
    files: watch::Sender<FilesOfGateways>,
    refusals: watch::Sender<Refusals>,
}

/// Starts to follow the cluster.
pub(crate) fn start(context: Arc<Context>) -> Arc<Gateways> {
    let gateways =
        Arc::new(Gateways { files: watch::Sender::default(), refusals: watch::Sender::default() });
    let (writes, planned) = watch::channel(Arc::default());
    let spawn = |name, task: BoxFuture<'static, ()>| {
        let task = context.stopping.clone().run_until_cancelled_owned(task);
        drop(context.world.spawn(name, Box::pin(async { task.await.unwrap_or_default() })));
    };
    // Two tasks, so that a change of routes never waits for writes.
    spawn("gateway plans", Box::pin(Arc::clone(&gateways).follow(Arc::clone(&context), writes)));
    spawn("gateway writes", Box::pin(writer::run(Arc::clone(&context), planned)));
    gateways
}

impl Gateways {
    /// What the feed adds to the resources of gateways.
    pub(crate) fn files(&self) -> watch::Receiver<FilesOfGateways> {
        self.files.subscribe()
    }

    /// Takes what the pods of gateways report through the feed.
    pub(crate) fn set_refusals(&self, refusals: Refusals) {
        if *self.refusals.borrow() != refusals {
            self.refusals.send_replace(refusals);
        }
    }

    async fn follow(
        self: Arc<Self>,
        context: Arc<Context>,
        writes: watch::Sender<Arc<Vec<Write>>>,
    ) {
        let mut watches = Watches::start(&context).await;
        let mut root = context.root_changes();
        let mut idle_compiler = None;
        let mut refusals = self.refusals.subscribe();
        loop {
            let mut cluster = watches.snapshot(&context).await;
            cluster.refusals.clone_from(&refusals.borrow_and_update());
            let mut compiler =
                idle_compiler.take().unwrap_or_else(|| Compiler::new(&context.world));
            let planning = tokio::task::spawn_blocking(move || {
                let plan = plan::plan(&cluster, &mut compiler);
                compiler.end_round().map(|()| (plan, compiler))
            });
            let (plan, compiler) = match planning.await.unwrap_or_else(|panic| Err(panic.into())) {
                Ok(planned) => planned,
                Err(error) => {
                    tracing::error!(%error, "routes cannot be checked, so gateways keep those that they have");
                    context.world.sleep(RETRY_AFTER).await;
                    continue;
                }
            };
            idle_compiler = Some(compiler);

            // The plan has taken each object that was not watched yet for missing.
            if watches.add_referred(&context, &plan.referred) {
                continue;
            }

            watches.retain_referred(&plan.referred);
            self.publish(plan.files);
            writes.send_replace(Arc::new(plan.writes));
            tokio::select! {
                () = watches.changed() => {}
                Ok(()) = root.changed() => {}
                Ok(()) = refusals.changed() => {}
            }
            context.world.sleep(DEBOUNCE).await;
        }
    }

    fn publish(&self, planned: BTreeMap<StorageName, documents::Files>) {
        let mut by_app = FilesOfGateways::new();
        for (gateway, files) in planned {
            let files = files.into_iter().map(|(path, content)| (path, Vec::from(content)));
            by_app.insert(gateway, Arc::new(files.collect()));
        }
        if *self.files.borrow() != by_app {
            self.files.send_replace(by_app);
        }
    }
}
