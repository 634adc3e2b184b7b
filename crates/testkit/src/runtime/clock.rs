//! Settling, and moving the clock from one due time to the next.

use super::{Runtime, app::Stage, error::RouteError};
use crate::messages::{TIMEOUTS_PER_MOVE, Unfinished};
use outrigger_coordination::Sessions;
use outrigger_kernel::{Deadline, Mono, Wall, World};
use outrigger_server::clock::rfc3339;
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Short pauses of the runtime that go on for this long without an interaction are a loop that polls, and no work.
const PAUSES_MAX: Duration = Duration::from_secs(1);
/// How long workflows wait for the worker of an app that has just started.
const WORKER_CONNECTS_WITHIN: Duration = Duration::from_secs(5);
/// The resolution of the store's time.
const TICK: Duration = Duration::from_millis(1);
const ROUNDING: Duration = TICK.saturating_mul(2);
/// The longest pause before a retry, with its jitter.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(70);

/// How long to wait, in real time.
#[derive(Clone, Copy)]
pub(super) struct WaitLimits {
    /// When the test has asked.
    pub(super) since: Mono,
    /// For the work of one due time.
    pub(super) timeout: Duration,
    /// For how long nothing must have happened. That covers what apps do in the background, of which the runtime cannot know.
    pub(super) quiet: Duration,
}

/// How far the clock is to move.
#[derive(Clone, Copy)]
pub(super) enum Target {
    Time(Wall),
    /// In addition to the real time that handlers take, so that two waits of a day with a call between them fit into two days.
    Skipped(Duration),
}

impl Runtime {
    fn now(&self) -> Mono {
        self.world.mono()
    }

    /// Waits until nothing is due or in flight. No task runs between that finding and the return.
    pub(super) async fn settle(&self, limits: WaitLimits) -> Result<(), RouteError> {
        let mut until = Deadline::after(&*self.world, limits.timeout);
        loop {
            let awaits_worker = self.awaits_worker().await?;
            let is_idle = self.world.is_idle().await;
            if self.world.work_in_flight().is_some() {
                // The pauses that follow long work are no loop that polls.
                self.journal.note_progress();
            }

            let what = match self.in_flight()? {
                Some(what) => what,
                None if awaits_worker => "a workflow waits for its worker".to_owned(),
                None if is_idle && self.is_quiet(limits.quiet) => return Ok(()),
                None => "new work keeps coming".to_owned(),
            };
            if self.journal.awaits_lock() && self.check_total_time(limits, None).is_ok() {
                // A handler that waits for the lock of a killed process does not hang.
                until = Deadline::after(&*self.world, limits.timeout);
            } else if until.expired(self.now()) {
                return Err(RouteError::NotSettled(what));
            }

            if is_idle {
                self.world.real.sleep(POLL_INTERVAL).await;
            }
        }
    }

    fn is_quiet(&self, wanted: Duration) -> bool {
        let is_about_to_go_on =
            self.world.has_pauses() || self.world.next_due() == Some(Duration::ZERO);
        self.journal.quiet_for() >= if is_about_to_go_on { wanted.max(PAUSES_MAX) } else { wanted }
    }

    /// Describes something that is in flight.
    pub(super) fn in_flight(&self) -> Result<Option<String>, RouteError> {
        let apps = self.apps();
        for app in &apps {
            match app.stage() {
                Stage::Ready => {}
                Stage::Starting => return Ok(Some(format!("the app {} is starting", app.id()))),
                Stage::Failed(why) => {
                    return Err(RouteError::NotSettled(format!(
                        "the app {} is down: {why}",
                        app.id()
                    )));
                }
            }
        }

        if let Some(interaction) = self.journal.in_flight() {
            return Ok(Some(format!("there is no response to {interaction}")));
        }

        // A request may be on its way between a sidecar and its proxy.
        let has_calls = apps
            .iter()
            .any(|app| app.sidecar.host().app.as_ref().is_some_and(|channel| channel.calls() > 0));
        let work = self.world.work_in_flight().or(has_calls.then_some("a call of an app"));
        Ok(work.map(|what| format!("{what} has not ended")))
    }

    /// An app counts as ready when it listens, which may be before its workflow worker has connected.
    async fn awaits_worker(&self) -> Result<bool, RouteError> {
        if self.journal.quiet_for() > WORKER_CONNECTS_WITHIN
            || self.world.work_in_flight().is_some()
        {
            return Ok(false);
        }

        for app in self.apps() {
            if app.has_process
                && app.process.borrow().streams == 0
                && self.has_pending_workflows(&app).await?
            {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Does all work that is due until `target`, in its order.
    pub(super) async fn advance(
        &self,
        mut target: Target,
        limits: WaitLimits,
    ) -> Result<(), RouteError> {
        loop {
            self.settle(limits).await?;
            let left = match target {
                Target::Time(time) => time.since(self.world.wall()),
                Target::Skipped(left) => left,
            };
            if left.is_zero() {
                return Ok(());
            }
            self.check_total_time(limits, None)?;

            // Due times are rounded up, which must not add up along a chain of timers.
            let next = self.world.next_due().filter(|next| next.saturating_sub(ROUNDING) < left);
            self.jump(next.unwrap_or(left)).await?;
            if let Target::Skipped(left) = &mut target {
                *left = next.map_or(Duration::ZERO, |next| {
                    left.saturating_sub(next.saturating_sub(ROUNDING))
                });
            }
        }
    }

    /// Fails if the clock has been moving for too long, although nothing hangs.
    pub(super) fn check_total_time(
        &self,
        limits: WaitLimits,
        awaited: Option<&Unfinished>,
    ) -> Result<(), RouteError> {
        let taken = self.now().since(limits.since);
        if taken < limits.timeout.saturating_mul(TIMEOUTS_PER_MOVE) {
            return Ok(());
        }

        let awaited =
            awaited.map(|work| format!(", and {} has not ended", work.name)).unwrap_or_default();
        let latest = self
            .journal
            .latest_callback()
            .map(|callback| format!(", such as {callback},"))
            .unwrap_or_default();
        Err(RouteError::NotSettled(format!(
            "so much work recurs{latest} that after {taken:.0?} the clock has only reached {}{awaited}",
            rfc3339(self.world.wall())
        )))
    }

    /// Jumps to the retry of a step or delivery that has just failed, if there is one. Calls may be in flight, since their handlers
    /// may be waiting for that very retry.
    pub(super) async fn skip_backoff(&self) -> Result<(), RouteError> {
        let may_jump = self.journal.awaits_retry()
            && self.world.is_idle().await
            && !self.world.has_pauses()
            && self.world.work_in_flight().is_none()
            && self.apps().iter().all(|app| app.stage() == Stage::Ready);
        match self.world.next_due() {
            Some(next) if may_jump && next <= RETRY_PAUSE_MAX => self.jump(next).await,
            _ => Ok(()),
        }
    }

    pub(super) async fn jump(&self, by: Duration) -> Result<(), RouteError> {
        let by = Duration::from_millis(by.as_nanos().div_ceil(TICK.as_nanos()) as u64).max(TICK);
        let apps = self.apps();
        let has_owner =
            |session: &str| !apps.iter().any(|app| app.abandoned_sessions.lock().contains(session));
        // The store is in memory, so this does not wait. It must not yield for fairness either.
        tokio::task::unconstrained(Sessions::prepare_jump(&self.store, by, has_owner)).await?;
        self.world.jump(by);
        self.journal.note_jump();
        Ok(())
    }
}
