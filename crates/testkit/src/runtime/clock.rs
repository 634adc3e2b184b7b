//! Settling, and moving the clock from one due time to the next.

use super::{Runtime, app::Stage, routes::RouteError};
use crate::{locked, messages::Unfinished};
use outrigger_coordination::Sessions;
use outrigger_kernel::{Deadline, Mono, Wall, World};
use std::time::Duration;

const POLL_INTERVAL: Duration = Duration::from_millis(1);
/// Short pauses of the runtime that go on for this long without an interaction are a loop that polls, and no work.
const PAUSES_MAX: Duration = Duration::from_secs(1);
/// How long workflows wait for the worker of an app that has just started.
const WORKER_CONNECTS_WITHIN: Duration = Duration::from_secs(5);
/// The resolution of the store's time.
const TICK: Duration = Duration::from_millis(1);
/// `finish` makes this many exact jumps. After that, each is at least twice as long as the last, so that endless retries and
/// frequent jobs do not keep it from its horizon.
const EXACT_JUMPS: usize = 60;
const FIRST_LONG_JUMP: Duration = Duration::from_secs(60);
/// Work that nothing scheduled will move gets this much real time, for apps that poll.
const LAST_CHANCE: Duration = Duration::from_secs(2);
const LAST_CHANCE_INTERVAL: Duration = Duration::from_millis(20);
/// The longest pause before a retry, with its jitter.
const RETRY_PAUSE_MAX: Duration = Duration::from_secs(70);

/// How long to wait, in real time.
#[derive(Clone, Copy)]
pub(super) struct Patience {
    pub(super) until: Deadline,
    /// For how long nothing must have happened. That covers what apps do in the background, of which the runtime cannot know.
    pub(super) quiet: Duration,
}

impl Runtime {
    fn now(&self) -> Mono {
        self.world.mono()
    }

    /// Waits until nothing is due or in flight. No task runs between that finding and the return.
    pub(super) async fn settle(&self, patience: Patience) -> Result<(), RouteError> {
        loop {
            let awaits_worker = self.awaits_worker().await?;
            let is_idle = self.world.is_idle().await;
            let what = match self.in_flight()? {
                Some(what) => what,
                None if awaits_worker => "a workflow waits for its worker".to_owned(),
                None if is_idle && self.is_quiet(patience.quiet) => return Ok(()),
                None => "new work keeps coming".to_owned(),
            };
            if patience.until.expired(self.now()) {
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
    fn in_flight(&self) -> Result<Option<String>, RouteError> {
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
        let has_calls =
            apps.iter().any(|app| app.sidecar.host().app.as_ref().is_some_and(|it| it.calls() > 0));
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
    pub(super) async fn advance(&self, target: Wall, patience: Patience) -> Result<(), RouteError> {
        loop {
            self.settle(patience).await?;
            let left = target.since(self.world.wall());
            if left.is_zero() {
                return Ok(());
            } else if patience.until.expired(self.now()) {
                return Err(RouteError::NotSettled(format!(
                    "so much is scheduled that the clock has not reached its target; {left:?} are left"
                )));
            }
            self.jump(self.world.next_due().map_or(left, |next| next.min(left))).await?;
        }
    }

    /// Moves the clock until all work has ended, except that with the names `ignored`. Returns the work that is left at `horizon`.
    pub(super) async fn finish(
        &self,
        horizon: Wall,
        ignored: &[String],
        patience: Patience,
    ) -> Result<Vec<Unfinished>, RouteError> {
        let mut jumps = 0;
        let mut shortest_jump = Duration::ZERO;
        let mut last_chance = None;
        let mut quiet = patience.quiet;
        loop {
            self.settle(Patience { quiet, ..patience }).await?;
            let next = self.world.next_due();
            let mut unfinished = self.unfinished().await?;
            unfinished.retain(|work| work.failing || !ignored.contains(&work.name));
            if unfinished.is_empty() && quiet == patience.quiet {
                return Ok(unfinished);
            }
            // The quiet time is spent before the first jump and after the last, not between them.
            quiet = if unfinished.is_empty() { patience.quiet } else { Duration::ZERO };
            if unfinished.is_empty()
                || self.resume_after_outage().await?
                || self.in_flight()?.is_some()
            {
                continue;
            }
            let left = horizon.since(self.world.wall());
            if let Some(next) = next.filter(|next| *next < left) {
                self.jump(next.max(shortest_jump).min(left)).await?;
                jumps += 1;
                if jumps >= EXACT_JUMPS {
                    shortest_jump = (2 * shortest_jump).max(FIRST_LONG_JUMP);
                }
            } else if last_chance
                .get_or_insert(Deadline::after(&*self.world, LAST_CHANCE))
                .expired(self.now())
            {
                return Ok(unfinished);
            } else {
                self.world.real.sleep(LAST_CHANCE_INTERVAL).await;
            }
        }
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

    async fn jump(&self, by: Duration) -> Result<(), RouteError> {
        let by = Duration::from_millis(by.as_nanos().div_ceil(TICK.as_nanos()) as u64).max(TICK);
        let apps = self.apps();
        let has_owner = |session: &str| {
            !apps.iter().any(|app| locked(&app.abandoned_sessions).contains(session))
        };
        // The store is in memory, so this does not wait. It must not yield for fairness either.
        tokio::task::unconstrained(Sessions::prepare_jump(&self.store, by, has_owner)).await?;
        self.world.jump(by);
        self.journal.note_progress();
        Ok(())
    }
}
