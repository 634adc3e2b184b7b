//! Runs the jobs of an app in one process: owns them, claims those that are due, and calls the app.
//!
//! The processes of an app form a group with one slot. A process is a member while there are jobs and its app is there,
//! so apps without jobs cost nothing, and jobs go to an instance that can run them. Claims name a session of their own,
//! not the member's: a process leaves the group at once, and keeps its claims until its calls have ended.

use crate::{
    claims::ClaimRequest,
    operations::NewJob,
    progress::CallFailure,
    store::Jobs,
    tables::{Claim, DUE, Due, Job, Missed},
};
use futures_util::future::join_all;
use outrigger_kernel::{BoxFuture, Deadline, Wall, World, sandbox, within};
use outrigger_work::{Limit, RETRY_DELAY, Slot, Slots, TimeUnit, Timers, planted::Bug, until_done};
use std::{
    collections::{BTreeMap, BTreeSet},
    future::{pending, ready},
    sync::Arc,
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::{sync::CancellationToken, task::TaskTracker};

/// The name of the lock store that holds the groups and sessions of jobs.
const STORE: &str = "jobs";
/// The maximum number of calls in flight.
const CALLS_MAX: usize = 1_024;
/// The size of the payloads in flight at which no more calls start.
const CALLS_BYTES_MAX: usize = 256 << 20;
/// The maximum number of jobs that one commit claims.
const CLAIMS_MAX: usize = 64;
/// How long a process stays a member after the last job, so that jobs in quick succession share an election.
const LINGER: Duration = Duration::from_secs(5);

/// Checks that a call may still start: its job was not deleted or replaced, and its time has not passed.
pub type Confirm<'a> = BoxFuture<'a, Result<(), CallFailure>>;

/// Calls the app for its jobs.
pub trait Handler: Send + Sync + 'static {
    /// Calls the app for the job `name`. A handler that may wait first, as for a concurrency limit, awaits `confirm`
    /// after that, and returns its error.
    fn call<'a>(
        &'a self,
        name: &'a str,
        job: &'a Job,
        confirm: Confirm<'a>,
    ) -> BoxFuture<'a, Result<(), CallFailure>>;

    /// A recurring job that comes from this process's configuration, with its name. It is added whenever the process
    /// becomes the owner, unless it is there with the same schedule. So the schedule in force is that of a running process.
    fn configured(&self) -> Option<(&str, NewJob)> {
        None
    }

    /// Waits until the app can be called.
    fn until_ready(&self) -> BoxFuture<'_, ()> {
        Box::pin(ready(()))
    }

    /// Waits until the app can no longer be called.
    fn until_unready(&self) -> BoxFuture<'_, ()> {
        Box::pin(pending())
    }

    /// How many calls the app takes at once, if it has a limit. Further jobs wait in the store.
    fn calls_max(&self) -> Option<usize> {
        None
    }
}

/// The calls in flight in this process.
#[derive(Default)]
struct InFlight {
    /// The id of each claim, and the job's name.
    claims: BTreeSet<(u64, String)>,
    bytes: usize,
}

/// What the tasks of one [`Jobs::run`] share.
struct Runner {
    jobs: Jobs,
    handler: Arc<dyn Handler>,
    slots: Slots,
    in_flight: watch::Sender<InFlight>,
    tasks: TaskTracker,
    abort: CancellationToken,
}

/// One session of the slot's owner.
struct Owner {
    slot: Slot,
    session: String,
    /// Cancelled to leave the group.
    leave: CancellationToken,
    /// The calls whose claims name the session.
    calls: TaskTracker,
}

impl Jobs {
    /// Calls the app for its jobs whenever this process owns them. At `stop` another process takes over at once, and
    /// this returns when the calls in flight have ended and are recorded. Dropping the future cancels them; they are
    /// repeated after the lease.
    pub async fn run(&self, handler: Arc<dyn Handler>, stop: CancellationToken) {
        let runner = Arc::new(Runner {
            jobs: self.clone(),
            handler,
            slots: Slots::new(&self.space, STORE, &self.owner, 1).with_lease(self.lease),
            in_flight: watch::Sender::default(),
            tasks: TaskTracker::new(),
            abort: CancellationToken::new(),
        });

        let _aborts_when_dropped = runner.abort.clone().drop_guard();
        let mut timers = runner.timers();
        loop {
            let is_needed = async {
                if runner.handler.configured().is_none() {
                    timers.until_any().await;
                }
                runner.handler.until_ready().await;
            };
            if unless(&stop, is_needed).await.is_none() {
                break;
            }
            runner.take_part(&stop.child_token(), &mut timers).await;

            let _in_flight = sandbox::InFlight::new(runner.world(), "the start of jobs");
            // If the app is unreachable, another process gets the slot meanwhile.
            unless(&stop, runner.world().sleep(RETRY_DELAY)).await;
        }

        runner.tasks.close();
        if !Bug::CancelJobsAtStop.is_planted() {
            runner.tasks.wait().await;
        }
    }
}

type JobTimers = Timers<(String, u64, String), Due>;

impl Runner {
    fn world(&self) -> &dyn World {
        &**self.jobs.space.world()
    }

    fn timers(&self) -> JobTimers {
        Timers::new(&self.jobs.space, &DUE, &(self.jobs.owner.clone(),), TimeUnit::Millis)
    }

    fn spawn(&self, name: &'static str, work: impl Future<Output = ()> + Send + 'static) {
        let abort = self.abort.clone();
        let task = self.tasks.track_future(async move {
            unless(&abort, work).await;
        });
        drop(self.world().spawn(name, Box::pin(task)));
    }

    /// Is a member of the group until `leave`, or until the app is unreachable or has no jobs.
    async fn take_part(self: &Arc<Self>, leave: &CancellationToken, timers: &mut JobTimers) {
        let is_idle = async {
            loop {
                timers.until_none().await;
                let linger = Deadline::after(self.world(), LINGER);
                if within(self.world(), linger, timers.until_any()).await.is_err() {
                    return;
                }
            }
        };
        let end = async {
            tokio::select! {
                biased;
                () = leave.cancelled() => {}
                () = self.handler.until_unready() => {}
                () = is_idle => {}
            }
            leave.cancel();
        };

        // The owner has a task of its own: aborted during a commit, it could leave claims that nobody calls.
        let own = |slot: Slot| {
            let draining = slot.draining.clone();
            self.spawn("job owner", Arc::clone(self).own(slot, leave.clone()));
            draining.cancelled_owned()
        };
        self.slots.run(end, own).await;
    }

    /// Owns the jobs until the slot drains.
    async fn own(self: Arc<Self>, slot: Slot, leave: CancellationToken) {
        if let Some((name, new)) = self.handler.configured()
            && let Ok(job) = Job::planned(new, self.world().wall())
        {
            let ensure = || self.jobs.ensure(name, &job, &slot.fence);
            unless(&slot.draining, until_done(self.world(), STORE, ensure)).await;
        }
        while let Some(session) = unless(&slot.draining, self.slots.open_session()).await {
            let slot = slot.clone();
            let leave = leave.clone();
            let calls = TaskTracker::new();
            let owner = Arc::new(Owner { slot, session, leave, calls });
            let runner = Arc::clone(&self);
            let kept = Arc::clone(&owner);
            self.spawn("job session", async move {
                runner.slots.keep_session(&kept.session, kept.calls.wait()).await;
            });

            let recover = async {
                self.recover(&owner).await;
                pending().await
            };
            tokio::select! {
                biased;
                () = recover => {}
                () = self.dispatch(&owner) => {}
            }
            owner.calls.close();
            unless(&owner.slot.draining, self.world().sleep(RETRY_DELAY)).await;
        }
    }

    /// Makes the jobs that earlier owners have claimed due again, when their sessions end without a result.
    async fn recover(&self, owner: &Owner) {
        let mut by_session = BTreeMap::<String, Vec<_>>::new();
        for (name, claim) in until_done(self.world(), STORE, || self.jobs.claims()).await {
            by_session.entry(claim.session.clone()).or_default().push((name, claim));
        }
        by_session.remove(&owner.session);

        let recoveries = by_session.into_iter().map(|(session, claims)| async move {
            if !Bug::IgnoreJobClaims.is_planted() {
                self.slots.session_ended(&session).await;
            }
            for (name, claim) in claims {
                // A session also ends when the store is unreachable. This process knows which of its calls go on.
                let is_here = self.in_flight.borrow().claims.contains(&(claim.id, name.clone()));
                if !is_here {
                    let revoke = || self.jobs.revoke(&name, &claim, &owner.slot.fence);
                    until_done(self.world(), STORE, revoke).await;
                }
            }
        });
        join_all(recoveries.collect::<Vec<_>>()).await;
    }

    /// Claims jobs as they become due, and starts their calls. Returns when the slot drains or the session is lost.
    async fn dispatch(self: &Arc<Self>, owner: &Arc<Owner>) {
        let world = self.world();
        let mut timers = self.timers();
        let mut is_first = true;

        // A job that makes up all missed times stays due earlier than any other. After a call, it lets the others pass.
        let mut had_a_turn = BTreeSet::new();
        loop {
            let due = async {
                let limit = Limit { rows: self.room().await.min(CLAIMS_MAX), ..Limit::NONE };
                if !had_a_turn.is_empty() {
                    let others =
                        timers.due_now(limit, |(.., name)| had_a_turn.contains(name)).await;
                    if !others.is_empty() {
                        return others;
                    }
                    had_a_turn.clear();
                }
                timers.due(limit, |_| false).await
            };
            let due = unless(&owner.slot.draining, unless(&owner.leave, due)).await;
            let Some(due) = due.flatten() else { return };

            let session = owner.session.clone();
            let fence = &owner.slot.fence;
            let claim = Claim { session, id: world.random(), since_ms: world.wall().0 };
            let sessions = self.slots.sessions();
            let is_first = std::mem::take(&mut is_first);
            let request = ClaimRequest { due: &due, claim: &claim, fence, sessions, is_first };
            let mut is_repeat = false;
            let commit = || self.jobs.claim(request, std::mem::replace(&mut is_repeat, true));
            let Some(claimed) = until_done(world, STORE, commit).await else { return };
            if !claimed.iter().any(|(_, job)| job.missed() == Missed::All) {
                had_a_turn.clear();
            }

            for (name, job) in claimed {
                if job.missed() == Missed::All {
                    had_a_turn.insert(name.clone());
                }
                self.in_flight.send_modify(|in_flight| {
                    in_flight.claims.insert((claim.id, name.clone()));
                    in_flight.bytes += job.data.len();
                });
                let call = Arc::clone(self).call(Arc::clone(owner), name, job, claim.clone());
                self.spawn("job", owner.calls.track_future(call));
            }
        }
    }

    /// Waits until more calls may start, and returns how many.
    async fn room(&self) -> usize {
        let max =
            if Bug::RetryHoldsCall.is_planted() { Some(64) } else { self.handler.calls_max() };
        let max = max.unwrap_or(CALLS_MAX).clamp(1, CALLS_MAX);
        let mut in_flight = self.in_flight.subscribe();
        let has_room = |now: &InFlight| now.claims.len() < max && now.bytes < CALLS_BYTES_MAX;
        in_flight.wait_for(has_room).await.map_or(1, |now| max - now.claims.len())
    }

    /// Calls the app for a claimed job, and records the result.
    async fn call(self: Arc<Self>, owner: Arc<Owner>, name: String, job: Job, claim: Claim) {
        let mut result = Err(CallFailure::Away("this process is leaving".to_owned()));
        let mut started = Wall(claim.since_ms);
        if !owner.leave.is_cancelled() {
            let confirm = async {
                started = self.jobs.confirm(&name, &job, &claim).await?;
                Ok(())
            };
            result = self.handler.call(&name, &job, Box::pin(confirm)).await;
        }

        let result = self.with_planted_bugs(&job, result).await;
        let attempt = job.run.map_or(0, |run| run.failures).saturating_add(1);
        match &result {
            Ok(()) | Err(CallFailure::Withdrawn) => {}
            Err(CallFailure::Away(_)) => owner.leave.cancel(),
            Err(CallFailure::Failed(why) | CallFailure::Final(why)) => {
                let retries = job.failure_policy.unwrap_or_default().retries;
                // Retries may be endless, so ever fewer of them are logged.
                if attempt.is_power_of_two() || retries.is_some_and(|retries| attempt > retries) {
                    tracing::warn!(job = name, attempt, why, "the app failed to run a job");
                }
            }
        }

        let times = (started, self.world().wall());
        until_done(self.world(), STORE, || self.jobs.finish(&name, &claim, &result, times)).await;
        self.in_flight.send_modify(|in_flight| {
            in_flight.claims.remove(&(claim.id, name));
            in_flight.bytes -= job.data.len();
        });
    }

    async fn with_planted_bugs(
        &self,
        job: &Job,
        result: Result<(), CallFailure>,
    ) -> Result<(), CallFailure> {
        match result {
            Err(CallFailure::Away(why)) if Bug::AwayCountsAsFailure.is_planted() => {
                Err(CallFailure::Failed(why))
            }
            Err(CallFailure::Failed(why)) if Bug::RetryHoldsCall.is_planted() => {
                let pause_ms = job.failure_policy.unwrap_or_default().pause_ms;
                self.world().sleep(Duration::from_millis(pause_ms)).await;
                Err(CallFailure::Failed(why))
            }
            result => result,
        }
    }
}

/// The result of `work`; `None` if `token` is cancelled first.
async fn unless<T>(token: &CancellationToken, work: impl Future<Output = T>) -> Option<T> {
    tokio::select! {
        biased;
        () = token.cancelled() => None,
        done = work => Some(done),
    }
}
