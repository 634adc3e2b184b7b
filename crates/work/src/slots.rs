//! Ownership: a process joins a group, and runs one task for each slot that it owns.

use crate::RETRY_DELAY;
use futures_util::{StreamExt, future::maybe_done, stream::FuturesUnordered};
use outrigger_coordination::{
    Assignment, Fence, GroupError, GroupStatus, Groups, Joining, Running, Sessions,
};
use outrigger_kernel::{BoxFuture, Deadline, TaskHandle};
use outrigger_keyspace::{Space, StoreFault};
use std::{collections::BTreeMap, fmt, pin::pin, sync::OnceLock, time::Duration};
use tokio::sync::{oneshot, watch};
use tokio_util::sync::CancellationToken;

/// How long an unresponsive process keeps its slots, by default. It keeps its claims twice as long.
pub const LEASE: Duration = Duration::from_secs(4);
/// How long a slot's task may take to end when the slot is to move.
const DRAIN: Duration = Duration::from_secs(10);
/// The timeout of a request to the store.
const TIMEOUT: Duration = Duration::from_secs(4);
/// The timeout of a join, which takes up to twenty round trips.
const JOIN_TIMEOUT: Duration = Duration::from_secs(12);

/// The slots of one group, as one process sees them.
pub struct Slots {
    pub(crate) space: Space,
    pub(crate) store: String,
    groups: Groups,
    pub(crate) sessions: Sessions,
    pub(crate) joining: Joining,
    pub(crate) standby: OnceLock<watch::Receiver<bool>>,
}

/// A slot that this process owns.
#[derive(Clone, Debug)]
pub struct Slot {
    /// Its number, from 0.
    pub number: u32,
    /// The condition for the owner's commits.
    pub fence: Fence,
    /// Cancelled when the slot is to move, and when it is lost. The slot moves as soon as its task has ended.
    pub draining: CancellationToken,
}

/// The task of a slot; aborted on drop.
struct Task {
    epoch: u64,
    draining: CancellationToken,
    handle: Option<TaskHandle>,
}

impl Drop for Task {
    fn drop(&mut self) {
        self.draining.cancel();
        if let Some(handle) = self.handle.take() {
            handle.abort();
        }
    }
}

impl Slots {
    /// The `count` slots of `group`, among the groups of the lock store `store`.
    #[must_use]
    pub fn new(space: &Space, store: &str, group: &str, count: u32) -> Self {
        let member = format!("{:016x}{:016x}", space.world().random(), space.world().random());
        let joining = Joining::new(group, &member);
        Self {
            space: space.clone(),
            store: store.to_owned(),
            standby: OnceLock::new(),
            groups: Groups::new(space.clone(), store),
            sessions: Sessions::new(space.clone(), store),
            joining: Joining { slots: count, lifetime: LEASE, drain: DRAIN, ..joining },
        }
    }

    /// How many processes are known to take part.
    pub async fn member_count(&self) -> usize {
        let status = self.groups.status(&self.joining.group, self.deadline()).await;
        status.map_or(0, |status| status.members.len())
    }

    /// Sets the name of this process among the members, which no other may have.
    #[must_use]
    pub fn with_member(mut self, member: &str) -> Self {
        member.clone_into(&mut self.joining.member);
        self
    }

    /// Sets how long an unresponsive process keeps its slots. It keeps its claims twice as long.
    #[must_use]
    pub fn with_lease(mut self, lease: Duration) -> Self {
        self.joining.lifetime = lease;
        self
    }

    /// Sets how long a slot's task may take to end when the slot is to move.
    #[must_use]
    pub fn with_drain(mut self, drain: Duration) -> Self {
        self.joining.drain = drain;
        self
    }

    /// Is a member of the group until `stop`, and spawns `task` for each slot that it gets. A task is aborted when its
    /// slot is lost. One that ends while its slot is not draining is started again.
    ///
    /// At `stop` all tasks are aborted, and the slots pass to the other members without waiting for a lease.
    pub async fn run<F>(&self, stop: impl Future<Output = ()>, task: impl Fn(Slot) -> F)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let world = &**self.space.world();
        let mut stop = pin!(maybe_done(stop));
        tokio::select! {
            biased;
            () = self.space.until_released() => {}
            () = &mut stop => return,
        }

        let mut joining = self.joining.clone();
        let mut membership = self.groups.membership();
        let mut tasks = BTreeMap::<u32, Task>::new();
        let mut ends = FuturesUnordered::new();
        let mut is_failing = false;
        loop {
            let running =
                tasks.iter().map(|(slot, task)| Running { slot: *slot, epoch: task.epoch });
            joining.running = running.collect();
            let draining = tasks.iter().filter(|(_, task)| task.draining.is_cancelled());
            joining.draining = draining.map(|(slot, _)| *slot).collect();

            let is_member = joining.session.is_some();
            let wait = if is_member { joining.lifetime } else { Duration::ZERO };
            let joined = async {
                if is_failing {
                    world.sleep(RETRY_DELAY).await;
                }
                let deadline = Deadline::after(world, wait / 2 + JOIN_TIMEOUT);
                membership.join(&joining, wait, deadline).await
            };

            let stopped = async {
                (&mut stop).await;
                // The first request may finish: its session would be unknown, and keep slots until it expires.
                if !is_member && !is_failing {
                    world.sleep(TIMEOUT).await;
                }
            };
            let joined = tokio::select! {
                biased;
                () = stopped => break,
                Some(Running { slot, epoch }) = ends.next() => {
                    tasks.retain(|number, task| (*number, task.epoch) != (slot, epoch));
                    continue;
                }
                joined = joined => joined,
            };

            let Assignment { session, start, drain, stop: lost, .. } = match joined {
                Ok(assignment) => assignment,
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        tracing::warn!(group = joining.group, %error, "the store failed; retrying");
                    }
                    // An interrupted request has opened a session of which this loop has not heard. Joining without one
                    // replaces it.
                    if matches!(error, GroupError::Replaced(_)) {
                        joining.session = None;
                    }
                    tasks.clear();
                    continue;
                }
            };
            is_failing = false;
            joining.session = Some(session);
            for running in lost {
                tasks.remove(&running.slot);
            }

            for owned in drain {
                if let Some(task) = tasks.get(&owned.slot) {
                    task.draining.cancel();
                }
            }

            for owned in start {
                let running = Running { slot: owned.slot, epoch: owned.epoch };
                let (started, ended) = self.start(running, &task);
                tasks.insert(owned.slot, started);
                ends.push(async move { ended.await.map_or(running, |()| running) });
            }
        }
        drop(tasks);
        self.leave(joining.session).await;
    }

    /// Spawns the task of a slot. The receiver is closed when the task has ended, in whatever way.
    fn start<F: Future<Output = ()> + Send + 'static>(
        &self,
        Running { slot: number, epoch }: Running,
        task: impl Fn(Slot) -> F,
    ) -> (Task, oneshot::Receiver<()>) {
        let fence =
            Fence::slot(self.groups.clone(), &self.joining.group, number, epoch).until_taken();
        let draining = CancellationToken::new();
        let work = task(Slot { number, fence, draining: draining.clone() });
        let (alive, ended) = oneshot::channel();
        let work = async move {
            work.await;
            drop(alive);
        };
        let handle = Some(self.space.world().spawn("slot", Box::pin(work)));
        (Task { epoch, draining, handle }, ended)
    }

    async fn leave(&self, session: Option<String>) {
        let Some(session) = session else { return };
        let group = &self.joining.group;
        let deadline = self.deadline();
        if let Err(error) = self.groups.leave(group, &session, deadline).await {
            tracing::debug!(group, %error, "could not leave the group; the membership will expire");
        }
    }

    /// Whether the group is known to have another member.
    pub fn has_others(&self) -> BoxFuture<'_, bool> {
        Box::pin(async move { self.status().await.is_ok_and(|status| status.members.len() > 1) })
    }

    /// The members and the owners of the slots. A group that nobody has joined has neither.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn status(&self) -> Result<GroupStatus, StoreFault> {
        match Box::pin(self.groups.status(&self.joining.group, self.deadline())).await {
            Err(GroupError::Store(fault)) => Err(fault),
            status => Ok(status.unwrap_or_default()),
        }
    }

    /// The name of this process among the members of the group.
    #[must_use]
    pub fn member(&self) -> &str {
        &self.joining.member
    }

    pub(crate) fn deadline(&self) -> Deadline {
        Deadline::after(&**self.space.world(), TIMEOUT)
    }
}

impl fmt::Debug for Slots {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Slots({})", self.joining.group)
    }
}
