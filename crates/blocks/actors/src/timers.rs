//! Timers: tasks of the actor's host. They end when the actor moves, or is deactivated for being idle.
//!
//! A host gives up its slots while its app restarts. Its timers may go on afterwards only if no other host has owned the slot in
//! between, since a timer may have been removed there. So it leaves a *marker* in the slot, which the next owner deletes before it
//! serves. The marker is an expired claim on no actor, because hosts of 0.3 delete those too, as they begin to serve.

use crate::{
    ports::{ActorError, Cause, Request, Timer, is_unnamed},
    reminders::after_call,
    table::ActorType,
    tables::{CLAIMS, Claim},
    tenure::Tenure,
    turn::Wait,
};
use outrigger_jobs::{CallFailure, Job};
use outrigger_kernel::{Wall, sandbox::sleep_until_due};
use outrigger_keyspace::Tx;
use std::{
    num::NonZero,
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// The most timers of one actor.
const TIMERS_MAX: usize = 1_000;
/// How long an app may be down without losing its timers.
const RESTART_MAX: Duration = Duration::from_secs(300);
/// The actor id in the key of a marker. No actor has a slash in its id.
pub(crate) const MARKER_ID: &str = "/timers";

impl ActorType {
    /// Starts, replaces or removes a timer. It takes no turn, since actors do that during one.
    pub(crate) fn set_timer(self: &Arc<Self>, id: &str, timer: &Timer) -> Result<(), ActorError> {
        let visit = self.visit(id);
        let tenure = self.tenure(visit.slot).ok_or_else(ActorError::moved)?;
        if timer.job.is_some() {
            return self.start_timer(tenure, id, timer.clone());
        }
        self.remove_timer(&tenure, id, &timer.name);
        Ok(())
    }

    /// Removes a timer, whether it runs or has been paused by the end of `tenure`.
    pub(crate) fn remove_timer(self: &Arc<Self>, tenure: &Tenure, id: &str, name: &str) {
        self.visit(id).with(|actor| actor.rare().timers.remove(name));
        tenure
            .paused_timers
            .lock()
            .retain(|(actor_type, timer)| &**actor_type != id || timer.name != name);
    }

    fn start_timer(
        self: &Arc<Self>,
        tenure: Arc<Tenure>,
        id: &str,
        mut timer: Timer,
    ) -> Result<(), ActorError> {
        let visit = self.visit(id);
        let number = self.world().random();
        let stop = tenure.closed.child_token();
        let now = self.world().mono();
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

        let this = Arc::clone(self);
        let id = Arc::clone(&visit.id);
        self.shared.spawn("actor timer", async move {
            while let Some(due) = timer.job.as_ref().map(|job| Wall(job.next_ms)) {
                let wait = due.since(this.world().wall());
                stop.run_until_cancelled(sleep_until_due(this.world(), wait, wait)).await;
                if stop.is_cancelled() {
                    break;
                } else if due <= this.world().wall() {
                    timer.job = Box::pin(this.fire_timer(&id, &timer, (&tenure, &stop))).await;
                }
            }
            this.visit(&id).with(|actor| {
                let timers = &mut actor.rare().timers;
                if timers.get(&timer.name).is_none_or(|(current, _)| *current != number) {
                    return;
                }
                timers.remove(&timer.name);
                if timer.job.is_some() && tenure.awaits_restart() && !is_unnamed(&id, &timer.name) {
                    tenure.paused_timers.lock().push((Arc::clone(&id), timer));
                }
            });
        });
        Ok(())
    }

    /// Fires a timer that is due, and returns its next times. It stays due if `stop` keeps it from reaching the app.
    async fn fire_timer(
        self: &Arc<Self>,
        id: &str,
        timer: &Timer,
        (tenure, stop): (&Arc<Tenure>, &CancellationToken),
    ) -> Option<Job> {
        let job = timer.job.clone()?;
        let entering = self.visit(id).enter(
            Arc::clone(tenure),
            (format!("the timer {}", timer.name), ""),
            Wait::WhileOwned,
        );
        let turn = match stop.run_until_cancelled(entering).await {
            Some(Ok(turn)) if !stop.is_cancelled() => turn,
            _ => return Some(job),
        };
        let started = self.world().wall();
        if job.has_expired(started.0) {
            return None;
        }

        let result = match turn.run(Request::Timer(timer)).await {
            Ok(reply) if reply.cancels => return None,
            Ok(_) => Ok(()),
            Err(error) if error.cause() == Cause::Moved && stop.is_cancelled() => return Some(job),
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

    /// Leaves the marker in the slot of a closed tenure, if it has timers that may go on.
    pub(crate) async fn leave_marker(&self, tenure: &Tenure) {
        let slot = tenure.slot.number;
        // In this order, since the tasks of timers are still moving them from their actors to the tenure.
        let running = self.select(slot, |_, actor| NonZero::new(actor.timer_count()));
        let has_timers = !running.is_empty() || !tenure.paused_timers.lock().is_empty();
        if !has_timers || !tenure.awaits_restart() {
            return;
        }

        let key = &(self.stored.clone(), slot, MARKER_ID.to_owned());
        let marker =
            &Claim { member: self.shared.member.clone(), until_ms: Some(0), ..Claim::default() };
        let expires_at = self.shared.space.now().plus(RESTART_MAX);
        let body = |tx: Tx| async move {
            tx.put(&CLAIMS, key, marker, Some(expires_at));
            tx.making_room();
            Ok(())
        };
        if let Err(error) = tenure.transact((&self.shared, MARKER_ID), body).await {
            tracing::warn!(actor_type = self.name, %error, "timers of actors end with the app's restart");
        }
    }

    /// Lets the timers of the previous tenure of the slot go on under `tenure`, which has found this host's marker.
    pub(crate) fn resume_timers(self: &Arc<Self>, tenure: &Arc<Tenure>) {
        if self.shared.is_finishing.load(Relaxed) {
            return;
        }
        let Some(previous) = self.partition(tenure.slot.number).tenure.clone() else { return };
        let paused = std::mem::take(&mut *previous.paused_timers.lock());
        for (id, timer) in paused {
            // They were within the limit before.
            drop(self.start_timer(Arc::clone(tenure), &id, timer));
        }
    }
}
