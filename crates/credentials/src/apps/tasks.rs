//! The background tasks of the identities, which end together.

use outrigger_kernel::World;
use std::sync::Arc;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

#[derive(Clone)]
pub(super) struct Tasks {
    pub(super) stop: CancellationToken,
    tracker: TaskTracker,
    world: Arc<dyn World>,
}

impl Tasks {
    pub(super) fn new(world: Arc<dyn World>) -> Self {
        Self { stop: CancellationToken::new(), tracker: TaskTracker::new(), world }
    }

    /// Spawns `work`, which is cancelled at shutdown.
    pub(super) fn spawn(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let stop = self.stop.clone();
        self.spawn_server(name, async move {
            stop.run_until_cancelled(work).await;
        });
    }

    /// Spawns `work` that handles shutdown itself; `close` waits for it.
    pub(super) fn spawn_server(
        &self,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        drop(self.world.spawn(name, Box::pin(self.tracker.track_future(work))));
    }

    pub(super) async fn close(&self) {
        self.stop.cancel();
        self.tracker.close();
        self.tracker.wait().await;
    }
}
