//! Tasks that get a grace period at a stop, and are aborted after it.

use outrigger_kernel::{Deadline, World, within};
use parking_lot::Mutex;
use std::time::Duration;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// A set of tasks. Their owner tells them to stop, and then [finishes](Drain::finish) them.
#[derive(Debug, Default)]
pub struct Drain {
    tasks: TaskTracker,
    abort: Mutex<CancellationToken>,
}

impl Drain {
    /// Spawns a task.
    pub fn spawn(
        &self,
        world: &dyn World,
        name: &'static str,
        work: impl Future<Output = ()> + Send + 'static,
    ) {
        let abort = self.abort.lock().clone();
        let task = self.tasks.track_future(async move {
            tokio::select! {
                biased;
                () = abort.cancelled() => {}
                () = work => {}
            }
        });
        drop(world.spawn(name, Box::pin(task)));
    }

    /// Waits for the tasks to end, and aborts those that take longer than `grace`.
    pub async fn finish(&self, world: &dyn World, grace: Duration) {
        let _aborts_when_dropped = std::mem::take(&mut *self.abort.lock()).drop_guard();
        self.tasks.close();
        let _ended = within(world, Deadline::after(world, grace), self.tasks.wait()).await;
    }
}
