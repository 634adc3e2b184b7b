//! Connects workers, and keeps this process in the group of its app while it has any.

use super::{
    offers::follow_offers,
    slot::{own, own_partition},
};
use crate::{
    client::answer_forwarded,
    functions::messages::WorkerOptions,
    hub::{Hub, Ownership},
    search::keep_index,
    workers::{WORKER_CONCURRENCY, WorkStream},
    workflows::Workflows,
};
use outrigger_kernel::{Deadline, within};
use std::{
    sync::{Arc, Weak, atomic::Ordering},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long a process without workers keeps its slots, so that a reconnecting worker causes no reassignment.
const WORKERLESS_GRACE: Duration = Duration::from_secs(5);
/// The most steps that one worker of durable functions runs at once.
const STEPS_MAX: usize = 100_000;

impl Workflows {
    /// Connects a worker with these capabilities until the returned stream is dropped. `concurrency` is the maximum
    /// number of turns and of activities that it has in flight, usually
    /// [`WORKER_CONCURRENCY`].
    #[must_use]
    pub fn connect(&self, capabilities: &[i32], concurrency: [usize; 2]) -> WorkStream {
        self.connect_draining(capabilities, concurrency, Weak::new())
    }

    /// Like [`Workflows::connect`], for a worker that stops by closing its stream and then finishing its activities. They
    /// are left to it for up to 30 seconds, as long as `connection` is alive.
    #[must_use]
    pub fn connect_draining(
        &self,
        capabilities: &[i32],
        concurrency: [usize; 2],
        connection: Weak<()>,
    ) -> WorkStream {
        let workflows = self.clone();
        let on_end = move || workers_changed(&workflows);
        let stream = self.hub().workers.connect(
            self.hub().world(),
            capabilities,
            concurrency,
            connection,
            on_end,
        );
        workers_changed(self);
        stream
    }

    /// The same for a worker of durable functions, which is left its steps as long as `connection` is alive. Returns its number too.
    pub(crate) fn connect_functions(
        &self,
        options: WorkerOptions,
        connection: Weak<()>,
    ) -> (u64, WorkStream) {
        let [turns, steps_max] = WORKER_CONCURRENCY;
        let steps = options.max_steps.map_or(steps_max, |steps| steps as usize);
        let concurrency = [turns, steps.clamp(1, STEPS_MAX)];
        let workflows = self.clone();
        let on_end = move || workers_changed(&workflows);
        let hub = self.hub();
        let connected =
            hub.workers.connect_functions(options.timeouts, concurrency, connection, on_end);
        workers_changed(self);

        if !hub.answers_queries.swap(true, Ordering::Relaxed) {
            drop(hub.world().spawn("workflow queries", Box::pin(answer_forwarded(self.clone()))));
        }
        connected
    }
}

/// Joins the group if this process has workers, and gives stalled instances another try.
fn workers_changed(workflows: &Workflows) {
    let hub = workflows.hub();
    let ownership = &hub.ownership;
    ownership.note_worker_change();

    let mut is_member = ownership.is_member.lock();
    if hub.workers.count() > 0 && !std::mem::replace(&mut *is_member, true) {
        ownership.is_assigned.send_replace(false);
        let world = hub.world();

        if !ownership.keeps_index.swap(true, Ordering::Relaxed) {
            drop(world.spawn("workflow index", Box::pin(keep_index(workflows.clone()))));
        }
        drop(world.spawn("workflow member", Box::pin(be_member(Arc::clone(hub)))));
    }
}

/// Keeps a session, and takes part in the group under it.
async fn be_member(hub: Arc<Hub>) {
    let Ownership { slots, closed, .. } = &hub.ownership;
    loop {
        if let Some(session) = closed.run_until_cancelled(slots.open_session()).await {
            hub.ownership.set_session(Some(session.clone()));
            slots.keep_session(&session, take_part(&hub)).await;
            hub.ownership.set_session(None);
            hub.admission.permits.close_session().await;
        }
        let mut is_member = hub.ownership.is_member.lock();
        if closed.is_cancelled() || hub.workers.count() == 0 {
            *is_member = false;
            hub.ownership.is_assigned.send_replace(true);
            return;
        }
    }
}

/// Owns slots while this process has workers and is not draining. Ends when its claims are no longer needed.
async fn take_part(hub: &Arc<Hub>) {
    let Ownership { slots, closed, is_assigned, .. } = &hub.ownership;
    while !closed.is_cancelled() {
        if hub.takes_offers() {
            tokio::select! {
                biased;
                () = Box::pin(own_slots(hub)) => {}
                () = follow_offers(hub) => {}
                never = slots.show_standby() => match never {},
            }
            continue;
        }

        is_assigned.send_replace(true);
        if hub.workers.count() == 0 && hub.is_idle() {
            return;
        }

        let mut workers = hub.ownership.worker_changes();
        let pause = Deadline::after(&**hub.world(), WORKERLESS_GRACE);
        let waiting = within(&**hub.world(), pause, workers.changed());
        let _changed = closed.run_until_cancelled(waiting).await;
    }
}

/// Owns slots until this process has no workers or drains, unless another version of the app is to have them.
async fn own_slots(hub: &Arc<Hub>) {
    let Ownership { slots, draining, is_assigned, .. } = &hub.ownership;
    let unable = || draining.run_until_cancelled(until_unable(hub));
    while hub.takes_offers() {
        // Instances would not replay on the old version once the new one has run them.
        if slots.is_on_standby() {
            is_assigned.send_replace(true);
            tokio::select! {
                biased;
                _ = unable() => return,
                () = slots.until_needed() => {}
            }
        }

        let stopped = CancellationToken::new();
        let stop = async {
            tokio::select! {
                biased;
                _ = unable() => {}
                () = slots.until_relieved() => {}
            }
            stopped.cancel();
        };
        let owning_partitions = async {
            let mapped = hub.directory().until_mapped(hub.engine.app());
            if stopped.run_until_cancelled(mapped).await.is_some() {
                let partitions = hub.ownership.partitions();
                partitions
                    .run(stopped.cancelled(), |slot| own_partition(Arc::clone(hub), slot))
                    .await;
            }
        };
        let owning_slots = slots.run(stop, |slot| own(Arc::clone(hub), Arc::new(slot)));
        tokio::join!(biased; owning_slots, Box::pin(owning_partitions));
    }
}

/// Waits until this process has no workers, or lacks the key of the instances.
async fn until_unable(hub: &Hub) {
    tokio::select! {
        biased;
        () = until_workerless(hub) => {}
        () = hub.vault.keys.until_locked_out() => {}
    }
}

async fn until_workerless(hub: &Hub) {
    let world = &**hub.world();
    let mut changes = hub.ownership.worker_changes();
    loop {
        if hub.workers.count() > 0 {
            drop(changes.changed().await);
        } else if within(world, Deadline::after(world, WORKERLESS_GRACE), changes.changed())
            .await
            .is_err()
        {
            return;
        }
    }
}
