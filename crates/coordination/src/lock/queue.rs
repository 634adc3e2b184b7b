//! The background tasks that grant a lock to its queue when a holder's lifetime ends.
//!
//! A release grants the lock to the first waiter in the same commit ([`LockState::grant_next`]), and wakes only that
//! waiter. But an expiry is no commit and wakes no task. So each process with requests in the queue of a lock runs one
//! task for it, which sleeps until the next expiry and then grants the lock. If several processes have such a task, the
//! first commit wins and the others find nothing to do.

use super::{LockError, Locks, WAITING_MAX, state::LockState};
use outrigger_kernel::{Deadline, TaskHandle, Wall, within};
use outrigger_keyspace::Tx;
use parking_lot::Mutex;
use std::{collections::HashMap, sync::Arc, time::Duration};

/// The pause before a retry after a store error.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// The pause after a change of holders. An expiry that is earlier than all known ones is noticed at most this late.
const DEBOUNCE: Duration = Duration::from_millis(10);
/// The longest that a task sleeps, whatever the lifetimes.
const POLL_INTERVAL_MAX: Duration = Duration::from_secs(60);

/// The tasks of this process, by resource.
#[derive(Default)]
pub(super) struct QueueTasks {
    tasks: Mutex<HashMap<String, QueueTask>>,
}

struct QueueTask {
    waiting: usize,
    task: TaskHandle,
}

impl QueueTasks {
    pub(super) fn enter(&self, locks: &Locks, resource: &str) -> Result<(), LockError> {
        let mut tasks = self.tasks.lock();
        let waiting = tasks.get(resource).map_or(0, |task| task.waiting);
        if waiting >= WAITING_MAX {
            return Err(LockError::TooManyWaiting);
        }

        let task = tasks.entry(resource.to_owned()).or_insert_with(|| {
            // A copy without the task table: otherwise the task would keep its own handle alive.
            let locks = Locks { queue: Arc::default(), ..locks.clone() };
            let world = Arc::clone(locks.space.world());
            let resource = resource.to_owned();
            let granting = async move { grant_when_lifetimes_end(&locks, &resource).await };
            QueueTask { waiting: 0, task: world.spawn("lock queue", Box::pin(granting)) }
        });
        task.waiting += 1;
        Ok(())
    }

    pub(super) fn leave(&self, resource: &str) {
        let mut tasks = self.tasks.lock();
        let Some(task) = tasks.get_mut(resource) else { return };
        task.waiting = task.waiting.saturating_sub(1);
        if task.waiting == 0
            && let Some(task) = tasks.remove(resource)
        {
            task.task.abort();
        }
    }
}

/// Never returns; aborted when no request of this process is in the queue any more.
async fn grant_when_lifetimes_end(locks: &Locks, resource: &str) {
    let world = &**locks.space.world();
    let mut changes = locks.space.watch(locks.holders_of(resource));
    loop {
        match locks.grant_next(resource).await {
            Ok(next) => {
                let left = next.map_or(POLL_INTERVAL_MAX, |at| at.since(locks.space.now()));
                let left = left.clamp(Duration::from_millis(1), POLL_INTERVAL_MAX);
                let end = Deadline::after(world, left);
                if within(world, end, changes.changed()).await.is_ok() {
                    // Debounce: a lock that changes its holder often need not be read at every change.
                    world.sleep(left.min(DEBOUNCE)).await;
                }
            }
            Err(error) => {
                tracing::debug!(resource, %error, "a lock could not be granted to its queue");
                world.sleep(RETRY_AFTER).await;
            }
        }
    }
}

impl Locks {
    /// Grants the lock to the waiters at the head of its queue, if possible. Returns the earliest expiry of its
    /// holders.
    pub(super) async fn grant_next(&self, resource: &str) -> Result<Option<Wall>, LockError> {
        let deadline = Deadline::after(&**self.space.world(), super::COMMIT_TIMEOUT);
        let body = async |tx: Tx| {
            let mut state = LockState::read_with_next(self, &tx, resource).await?;
            state.grant_next().await?;
            Ok(state.holders.iter().map(|holder| holder.expires_at).min())
        };
        self.transact(deadline, body).await
    }
}
