//! Timers: tasks of the actor's host. They end when the actor moves, or is deactivated for being idle.

use crate::{
    ports::{ActorError, Cause, Request, Timer},
    reminders::after_call,
    table::ActorType,
    tenure::Tenure,
    turn::Wait,
};
use outrigger_jobs::CallFailure;
use outrigger_kernel::{Wall, sandbox::sleep_until_due};
use std::sync::Arc;
use tokio_util::sync::CancellationToken;

/// The most timers of one actor.
const TIMERS_MAX: usize = 1_000;

impl ActorType {
    /// Starts, replaces or removes a timer. It takes no turn, since actors do that during one.
    pub(crate) fn set_timer(self: &Arc<Self>, id: &str, timer: &Timer) -> Result<(), ActorError> {
        let visit = self.visit(id);
        let tenure = self.tenure(visit.slot).ok_or_else(ActorError::moved)?;
        if timer.job.is_none() {
            visit.with(|actor| actor.rare().timers.remove(&timer.name));
            return Ok(());
        }
        let (number, stop, now) =
            (self.world().random(), tenure.closed.child_token(), self.world().mono());
        visit.with(|actor| {
            if actor.rare().timers.len() >= TIMERS_MAX
                && !actor.rare().timers.contains_key(&timer.name)
            {
                return Err(
                    Cause::Full.because(format!("an actor has at most {TIMERS_MAX} timers"))
                );
            }
            actor.rare().timers.insert(timer.name.clone(), (number, stop.clone().drop_guard()));
            actor.used_at = now;
            Ok(())
        })?;
        let (this, id, mut timer) = (Arc::clone(self), Arc::clone(&visit.id), timer.clone());
        self.shared.spawn("actor timer", async move {
            while let Some(due) = timer.job.as_ref().map(|job| Wall(job.next_ms)) {
                let wait = due.since(this.world().wall());
                if stop
                    .run_until_cancelled(sleep_until_due(this.world(), wait, wait))
                    .await
                    .is_none()
                {
                    break;
                } else if due <= this.world().wall() {
                    timer.job = Box::pin(this.fire_timer(&id, &timer, (&tenure, &stop))).await;
                }
            }
            this.visit(&id).with(|actor| {
                if actor.rare().timers.get(&timer.name).is_some_and(|(known, _)| *known == number) {
                    actor.rare().timers.remove(&timer.name);
                }
            });
        });
        Ok(())
    }

    /// Fires a timer that is due, and returns its next times.
    async fn fire_timer(
        self: &Arc<Self>,
        id: &str,
        timer: &Timer,
        (tenure, stop): (&Arc<Tenure>, &CancellationToken),
    ) -> Option<outrigger_jobs::Job> {
        let entering = self.visit(id).enter(
            Arc::clone(tenure),
            (format!("the timer {}", timer.name), ""),
            Wait::WhileOwned,
        );
        let (turn, started) =
            (stop.run_until_cancelled(entering).await?.ok()?, self.world().wall());
        let job =
            timer.job.clone().filter(|job| !stop.is_cancelled() && !job.has_expired(started.0))?;
        let result = match turn.run(Request::Timer(timer)).await {
            Ok(reply) if reply.cancels => return None,
            Ok(_) => Ok(()),
            Err(error) => {
                let failures =
                    job.last.as_ref().map_or(0, |last| last.failed_in_a_row).saturating_add(1);
                if failures.is_power_of_two() {
                    tracing::warn!(actor_type = self.name, id, timer = timer.name, failures, %error, "a timer of an actor has failed");
                }
                Err(CallFailure::Final(error.text))
            }
        };
        after_call(job, &result, (started, self.world().wall()))
    }
}
