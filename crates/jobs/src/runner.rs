//! The scheduler loop: elects one process of the app, which calls the app for due jobs and reschedules them.
//!
//! The election is a group with one slot. Without jobs there is no election, so apps without jobs cost nothing.

use crate::{
    operations::{JobError, Jobs},
    tables::{DUE, JOBS, Job, Missed},
};
use futures_util::{StreamExt, stream::FuturesUnordered};
use outrigger_coordination::{GroupError, Groups, Joining, Running};
use outrigger_kernel::{BoxFuture, Deadline, Wall};
use outrigger_keyspace::{Direction, Level, StoreFault, TransactError, Tx};
use outrigger_resources::spellings::Schedule;
use std::{collections::HashSet, sync::Arc, time::Duration};
use tokio_util::sync::CancellationToken;

/// The name of the lock store that holds the groups of jobs.
const STORE: &str = "jobs";
/// The lease of the elected process.
const LIFETIME: Duration = Duration::from_secs(4);
/// The delay before a retry after a store error.
const RETRY_DELAY: Duration = Duration::from_millis(500);
/// The maximum number of concurrent calls to the app.
const CONCURRENCY: usize = 64;
/// A run that is later than this counts as missed.
const MISSED_AFTER: Duration = Duration::from_secs(30);
/// The longest sleep between scans for due jobs, since the wall clock may be changed.
const SCAN_INTERVAL: Duration = Duration::from_secs(10);
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Why the call of a job failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallFailure {
    /// Whether the failure is permanent, so that the call is not retried.
    pub is_final: bool,
    /// The reason.
    pub why: String,
}

/// Calls the app for its jobs.
pub trait Handler: Send + Sync + 'static {
    /// Calls the app for the job `name`.
    fn call<'a>(&'a self, name: &'a str, job: &'a Job) -> BoxFuture<'a, Result<(), CallFailure>>;
}

impl Jobs {
    /// Calls the app for its jobs until `stop`, while this process is the elected one. After `stop` another takes over at
    /// once.
    pub async fn run(&self, handler: Arc<dyn Handler>, stop: CancellationToken) {
        let (groups, world) = (Groups::new(self.space.clone(), STORE), self.space.world());
        let (high, low) = (world.random(), world.random());
        let member = format!("{high:016x}{low:016x}");
        let mut joining = Joining { lifetime: LIFETIME, ..Joining::new(&self.app, &member) };
        tokio::select! {
            () = stop.cancelled() => {}
            () = self.run_membership(&groups, &mut joining, &*handler) => {}
        }
        if let Err(error) = self.leave(&groups, &mut joining).await {
            tracing::debug!(app = self.app, %error, "could not leave the job group; another process takes over when the membership expires");
        }
    }

    async fn run_membership(&self, groups: &Groups, joining: &mut Joining, handler: &dyn Handler) {
        loop {
            self.wait_for_jobs().await;
            if let Err(error) = self.serve(groups, joining, handler).await {
                tracing::warn!(app = self.app, %error, "the job store failed; retrying");
                (joining.session, joining.running) = (None, Vec::new());
                self.space.world().sleep(RETRY_DELAY).await;
            }
        }
    }

    async fn leave(&self, groups: &Groups, joining: &mut Joining) -> Result<(), GroupError> {
        joining.running.clear();
        let Some(session) = joining.session.take() else { return Ok(()) };
        let deadline = Deadline::after(&**self.space.world(), LIFETIME);
        groups.leave(&self.app, &session, deadline).await.map(drop)
    }

    async fn wait_for_jobs(&self) {
        let range = JOBS.range(&(self.app.clone(),));
        let mut changes = self.space.watch(range.clone());
        loop {
            let found = async {
                let snapshot = self.space.snapshot(Level::Linearizable).await?;
                snapshot.scan(&range, 1, Direction::Forward).await
            };
            match found.await {
                Ok(page) if page.entries.is_empty() => drop(changes.changed().await),
                Ok(_) => return,
                Err(_) => self.space.world().sleep(RETRY_DELAY).await,
            }
        }
    }

    /// Stays in the election until there are no jobs, and calls the app while this process is elected.
    async fn serve(
        &self,
        groups: &Groups,
        joining: &mut Joining,
        handler: &dyn Handler,
    ) -> Result<(), GroupError> {
        let world = &**self.space.world();
        let mut calling: Option<BoxFuture<'_, ()>> = None;
        loop {
            let joined = groups.join(joining, LIFETIME, Deadline::after(world, LIFETIME));
            let assignment = match &mut calling {
                None => joined.await?,
                Some(calling) => tokio::select! {
                    joined = joined => joined?,
                    // No jobs are left.
                    () = calling => return self.leave(groups, joining).await,
                },
            };
            joining.session = Some(assignment.session);
            if !assignment.stop.is_empty() || !assignment.drain.is_empty() {
                joining.running.clear();
                calling = None;
            }
            for owned in assignment.start {
                joining.running.push(Running { slot: owned.slot, epoch: owned.epoch });
                calling = Some(Box::pin(self.call_all(handler)));
            }
        }
    }

    /// Calls the app for each job as it becomes due. Returns when there are no jobs.
    async fn call_all(&self, handler: &dyn Handler) {
        let world = &**self.space.world();
        let range = DUE.range(&(self.app.clone(),));
        let mut changes = self.space.watch(range.clone());
        let mut calls = FuturesUnordered::new();
        let mut in_flight = HashSet::new();
        loop {
            let due = async {
                let snapshot = self.space.snapshot(Level::Linearizable).await?;
                let page = snapshot.scan(&range, 2 * CONCURRENCY, Direction::Forward).await?;
                let keys = page.entries.iter().map(|entry| DUE.decode_key(&entry.key));
                Ok::<_, StoreFault>(keys.collect::<Result<Vec<_>, _>>()?)
            };
            let due = match due.await {
                Ok(due) => due,
                Err(fault) => {
                    tracing::warn!(app = self.app, %fault, "the job store failed; retrying");
                    world.sleep(RETRY_DELAY).await;
                    continue;
                }
            };
            if due.is_empty() && calls.is_empty() {
                return;
            }
            let mut pause = SCAN_INTERVAL;
            for (_, at_ms, name) in due {
                let (now, at) = (world.wall(), Wall(at_ms));
                if at > now {
                    pause = pause.min(at.since(now));
                    break;
                }
                if calls.len() < CONCURRENCY && in_flight.insert((at_ms, name.clone())) {
                    calls.push(async move {
                        self.call(handler, &name, at).await;
                        (at_ms, name)
                    });
                }
            }
            tokio::select! {
                Some(done) = calls.next() => drop(in_flight.remove(&done)),
                _ = changes.changed() => {}
                () = world.sleep(pause) => {}
            }
        }
    }

    /// Calls the app for one job, and reschedules the job.
    async fn call(&self, handler: &dyn Handler, name: &str, at: Wall) {
        let world = self.space.world();
        let Ok(job) = self.get(name).await else {
            // The job was removed meanwhile, or the store cannot be read: the next scan decides.
            return world.sleep(RETRY_DELAY).await;
        };
        if job.next_ms != at.0 {
            // The job was replaced meanwhile by one with another due time.
            return;
        }
        let is_expired = job.ends_ms > 0 && job.next_ms > job.ends_ms;
        let is_late = world.wall().since(at) > MISSED_AFTER;
        let failure_policy = job.failure_policy.unwrap_or_default();
        let mut left = failure_policy.retries;
        while !(is_expired || is_late && job.missed() == Missed::None) {
            let Err(CallFailure { is_final, why }) = handler.call(name, &job).await else { break };
            if is_final || left == Some(0) {
                tracing::warn!(job = name, why, "the app failed to run a job");
                break;
            }
            left = left.map(|left| left - 1);
            world.sleep(Duration::from_millis(failure_policy.pause_ms)).await;
            match self.get(name).await {
                Ok(current) if current != job => return,
                Err(JobError::NotFound(_)) => return,
                _ => {}
            }
        }
        while let Err(fault) = self.reschedule(name, &job).await {
            tracing::warn!(job = name, %fault, "a job could not be rescheduled in its store; retrying");
            world.sleep(RETRY_DELAY).await;
        }
    }

    /// Stores the next run of a job that was called, or removes the job if it has none. Does nothing if the job was
    /// replaced.
    async fn reschedule(&self, name: &str, called: &Job) -> Result<(), StoreFault> {
        let now = self.space.world().wall();
        let from = if called.missed() == Missed::All { Wall(called.next_ms) } else { now };
        let mut next = called.clone();
        next.called = next.called.saturating_add(1);
        let time = Schedule::parse(&called.schedule).ok().and_then(|schedule| schedule.after(from));
        let time = time.filter(|time| called.ends_ms == 0 || time.0 < called.ends_ms);
        let time = time.filter(|_| called.repeats == 0 || next.called < called.repeats);
        let body = async |tx: Tx| {
            let known = tx.get(&JOBS, &self.key(name)).await?.map(|(job, _)| job);
            if known.as_ref() != Some(called) {
                return Ok(());
            }
            self.remove(&tx, name, called);
            if let Some(time) = time {
                self.put(&tx, name, &Job { next_ms: time.0, ..next.clone() });
            }
            Ok::<_, TransactError<StoreFault>>(())
        };
        let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
        self.space.transact(deadline, body).await.map_err(TransactError::into_error)?;
        Ok(())
    }
}
