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

/// The name that the groups of jobs have in the store.
const STORE: &str = "jobs";
/// The lease of the elected process.
const LIFETIME: Duration = Duration::from_secs(4);
/// The pause after the store did not do its part.
const PAUSE: Duration = Duration::from_millis(500);
/// Most jobs that the app has at once.
const AT_ONCE: usize = 64;
/// A job that is later than this was missed.
const LATE: Duration = Duration::from_secs(30);
/// Something that is further away is looked at again before: the clock may be set to another time.
const LOOK_EVERY: Duration = Duration::from_secs(10);
const COMMIT_WITHIN: Duration = Duration::from_secs(10);

/// Why the call of a job failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct CallFailure {
    /// Whether trying again is of no use.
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
            () = self.take_part(&groups, &mut joining, &*handler) => {}
        }
        if let Err(error) = self.leave(&groups, &mut joining).await {
            tracing::debug!(app = self.app, %error, "another process calls the app a little later");
        }
    }

    async fn take_part(&self, groups: &Groups, joining: &mut Joining, handler: &dyn Handler) {
        loop {
            self.wait_for_jobs().await;
            if let Err(error) = self.serve(groups, joining, handler).await {
                tracing::warn!(app = self.app, %error, "jobs wait for their store");
                (joining.session, joining.running) = (None, Vec::new());
                self.space.world().sleep(PAUSE).await;
            }
        }
    }

    async fn leave(&self, groups: &Groups, joining: &mut Joining) -> Result<(), GroupError> {
        joining.running.clear();
        let Some(session) = joining.session.take() else { return Ok(()) };
        let soon = Deadline::after(&**self.space.world(), LIFETIME);
        groups.leave(&self.app, &session, soon).await.map(drop)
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
                Err(_) => self.space.world().sleep(PAUSE).await,
            }
        }
    }

    /// Is a member until there are no jobs, and calls the app while it is the elected one.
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
                    // There are none left.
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

    /// Calls the app for everything that is due; ends when there are no jobs.
    async fn call_all(&self, handler: &dyn Handler) {
        let world = &**self.space.world();
        let range = DUE.range(&(self.app.clone(),));
        let mut changes = self.space.watch(range.clone());
        let mut calls = FuturesUnordered::new();
        let mut under_way = HashSet::new();
        loop {
            let due = async {
                let snapshot = self.space.snapshot(Level::Linearizable).await?;
                let page = snapshot.scan(&range, 2 * AT_ONCE, Direction::Forward).await?;
                let keys = page.entries.iter().map(|entry| DUE.decode_key(&entry.key));
                Ok::<_, StoreFault>(keys.collect::<Result<Vec<_>, _>>()?)
            };
            let due = match due.await {
                Ok(due) => due,
                Err(fault) => {
                    tracing::warn!(app = self.app, %fault, "jobs wait for their store");
                    world.sleep(PAUSE).await;
                    continue;
                }
            };
            if due.is_empty() && calls.is_empty() {
                return;
            }
            let mut pause = LOOK_EVERY;
            for (_, at_ms, name) in due {
                let (now, at) = (world.wall(), Wall(at_ms));
                if at > now {
                    pause = pause.min(at.since(now));
                    break;
                }
                if calls.len() < AT_ONCE && under_way.insert((at_ms, name.clone())) {
                    calls.push(async move {
                        self.call(handler, &name, at).await;
                        (at_ms, name)
                    });
                }
            }
            tokio::select! {
                Some(done) = calls.next() => drop(under_way.remove(&done)),
                _ = changes.changed() => {}
                () = world.sleep(pause) => {}
            }
        }
    }

    /// Calls the app for one job, and writes down when it comes next.
    async fn call(&self, handler: &dyn Handler, name: &str, at: Wall) {
        let world = self.space.world();
        let Ok(job) = self.get(name).await else {
            // Removed meanwhile, or the store cannot be read: it is looked at again.
            return world.sleep(PAUSE).await;
        };
        if job.next_ms != at.0 {
            // Replaced meanwhile by one with another time.
            return;
        }
        let is_expired = job.ends_ms > 0 && job.next_ms > job.ends_ms;
        let is_late = world.wall().since(at) > LATE;
        let failure_policy = job.failure_policy.unwrap_or_default();
        let mut left = failure_policy.retries;
        while !(is_expired || is_late && job.missed() == Missed::None) {
            let Err(CallFailure { is_final, why }) = handler.call(name, &job).await else { break };
            if is_final || left == Some(0) {
                tracing::warn!(job = name, why, "the app did not do a job");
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
        while let Err(fault) = self.move_on(name, &job).await {
            tracing::warn!(job = name, %fault, "a job waits for its store");
            world.sleep(PAUSE).await;
        }
    }

    /// Writes down when a job that was called comes next, unless it was replaced meanwhile.
    async fn move_on(&self, name: &str, called: &Job) -> Result<(), StoreFault> {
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
