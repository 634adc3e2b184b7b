//! The waiting queue of a lock, and the tasks that grant the lock to it when a lifetime ends.
//!
//! A release grants the lock to the first in the queue by its own commit ([`LockState::grant_next`]), and wakes only that one.
//! But a lifetime that ends is no commit and wakes no one: so each process with requests in the queue of a lock runs one task for
//! it, which sleeps until the next lifetime ends and then grants the lock. If several processes have one, the first commit wins
//! and the others find nothing to do.

use super::{LockError, Locks, WAITING_MAX, state::LockState};
use outrigger_kernel::{Deadline, TaskHandle, Wall, within};
use outrigger_keyspace::Tx;
use std::{
    collections::HashMap,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};

/// How long a task pauses when the store does not answer.
const RETRY_AFTER: Duration = Duration::from_millis(200);
/// How long a task pauses after a change: so late may a lifetime's end be seen that is shorter than all before.
const PAUSE: Duration = Duration::from_millis(10);
/// A task looks no later than this, whatever the lifetimes.
const LOOK_EVERY_MAX: Duration = Duration::from_secs(60);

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
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
        let waiting = tasks.get(resource).map_or(0, |task| task.waiting);
        if waiting >= WAITING_MAX {
            return Err(LockError::TooManyWaiting);
        }
        let task = tasks.entry(resource.to_owned()).or_insert_with(|| {
            // Not these locks themselves: the task would keep what ends it.
            let locks = Locks { queue: Arc::default(), ..locks.clone() };
            let (world, resource) = (Arc::clone(locks.space.world()), resource.to_owned());
            let granting = async move { grant_when_lifetimes_end(&locks, &resource).await };
            QueueTask { waiting: 0, task: world.spawn("lock queue", Box::pin(granting)) }
        });
        task.waiting += 1;
        Ok(())
    }

    pub(super) fn leave(&self, resource: &str) {
        let mut tasks = self.tasks.lock().unwrap_or_else(PoisonError::into_inner);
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
                let left = next.map_or(LOOK_EVERY_MAX, |at| at.since(locks.space.now()));
                let left = left.clamp(Duration::from_millis(1), LOOK_EVERY_MAX);
                let end = Deadline::after(world, left);
                if within(world, end, changes.changed()).await.is_ok() {
                    // A lock that changes its holder often needs no look at every change.
                    world.sleep(left.min(PAUSE)).await;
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
    /// Grants the lock to those at the head of its queue that can have it. Answers when the next lifetime ends.
    pub(super) async fn grant_next(&self, resource: &str) -> Result<Option<Wall>, LockError> {
        let deadline = Deadline::after(&**self.space.world(), super::COMMIT_WITHIN);
        let body = async |tx: Tx| {
            let mut state = LockState::read_with_next(self, &tx, resource).await?;
            state.grant_next().await?;
            Ok(state.holders.iter().map(|holder| holder.expires_at).min())
        };
        Ok(self.transact(deadline, body).await?.0)
    }
}
