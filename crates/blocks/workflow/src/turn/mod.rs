//! Computes the result of a turn: from an instance, its new events and its worker's actions to what is to be committed.
//!
//! Pure: the same inputs always give the same result.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | the three kinds of turn: with a worker's response, with a control event, and a stall |
//! | `result.rs`, `actions.rs` | the result; what each action of the code adds to it |
//! | `refusal.rs`, `replay_check.rs` | whether the worker had the right code |
//! | `withdraw.rs` | the steps that a durable function no longer waits for |
//! | `pause.rs` | `onError: pause` |
//! | `retries.rs`, `resend.rs` | the further attempts of a rerun's steps; the requests that a retried instance sends again |
//! | `failing_runs.rs` | an activity that keeps failing from one run to the next |
//! | `clock.rs` | timers after a restore |

mod actions;
mod clock;
mod failing_runs;
pub(crate) mod pause;
pub(crate) mod refusal;
mod replay_check;
mod resend;
mod result;
mod retries;
mod withdraw;

pub(crate) use actions::{child_span, propagated_history, remote};
pub(crate) use clock::COMPLETED;
pub use clock::moved_by;
pub(crate) use failing_runs::outcomes;
pub(crate) use replay_check::{ReplayCheck, Step, end_of_last_turn, how_it_ends};
pub(crate) use resend::send_again;
pub(crate) use result::{Outgoing, Turn, TurnContext};

use crate::{
    events::{UNNUMBERED, turn_started, unnumbered_event},
    names,
    record::{Instance, PendingTimer, TURN},
    time::timestamp,
};
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, OrchestrationStatus, history_event::EventType,
};
use outrigger_work::planted::Bug;

impl PendingTimer {
    /// The event that reports that this timer has fired.
    pub(crate) fn fired(&self, now_us: u64) -> HistoryEvent {
        let fire_at = Some(timestamp(self.due_us));
        let timer_id = self.number.cast_signed();
        unnumbered_event(now_us, EventType::TimerFired(pb::TimerFiredEvent { fire_at, timer_id }))
    }
}

impl Instance {
    /// Removes and returns the workflow's due timers, in due order.
    pub(crate) fn fire(&mut self, now_us: u64) -> Vec<PendingTimer> {
        let mut due: Vec<_> = self.timers.extract_if(.., |timer| timer.fires_by(now_us)).collect();
        due.sort_by_key(|timer| (timer.due_us, timer.number));
        due
    }

    /// Applies an event to the record. Returns `false` if the event is stale or redundant.
    pub(crate) fn apply_event(&mut self, event: &HistoryEvent) -> bool {
        let remove = |from: &mut Vec<i32>, id: i32| {
            let found = from.iter().position(|known| *known == id);
            found.map(|at| from.swap_remove(at)).is_some()
        };
        match &event.event_type {
            None => false,
            Some(EventType::TaskCompleted(done)) => {
                remove(&mut self.remote_activities, done.task_scheduled_id);
                remove(&mut self.activities, done.task_scheduled_id)
            }
            Some(EventType::TaskFailed(failed)) => {
                remove(&mut self.remote_activities, failed.task_scheduled_id);
                remove(&mut self.activities, failed.task_scheduled_id)
            }
            Some(EventType::ChildWorkflowInstanceCompleted(done)) => {
                remove(&mut self.children, done.task_scheduled_id)
            }
            Some(EventType::ChildWorkflowInstanceFailed(failed)) => {
                remove(&mut self.children, failed.task_scheduled_id)
            }
            Some(EventType::TimerFired(fired)) => {
                let number = fired.timer_id.cast_unsigned();
                let found = self.timers.iter().position(|timer| timer.number == number);
                found.map(|at| self.timers.swap_remove(at)).is_some()
            }
            Some(EventType::ExecutionSuspended(_)) => {
                !std::mem::replace(&mut self.is_suspended, true)
            }
            Some(EventType::ExecutionResumed(_)) => std::mem::take(&mut self.is_suspended),
            Some(_) => true,
        }
    }
}

/// Computes the result of a turn from its new `events`, of which the first is the turn's start event, and the worker's
/// `response`. A durable function may have `withdrawn` earlier steps.
pub(crate) fn conclude(
    context: &TurnContext<'_>,
    mut record: Instance,
    events: Vec<HistoryEvent>,
    mut response: pb::WorkflowResponse,
    withdrawn: &[i32],
) -> Turn {
    let version = response.version.unwrap_or_default();
    record.code_version = version.name.or(record.code_version.take());
    if version.patches.len() > record.patches.len() {
        record.patches = version.patches;
    }
    record.custom_status = response.custom_status.or(record.custom_status.take());
    record.replace_input(context.past, &events, &mut response.actions);
    record.link_retries(context.past, &events, &response.actions);

    let mut turn = Turn::begin(context, record, events);
    let mut routers = response.actions.iter().filter_map(|action| action.router.as_ref());
    if let Some(error) = routers.find_map(|router| names::target(context.engine, router).err()) {
        turn.fail(context, "NamespaceNotReachable", error.to_string());
        return turn;
    }
    turn.withdraw(context, withdrawn);
    response.actions.into_iter().for_each(|action| turn.apply(context, action));
    turn
}

/// Computes the result of a termination, suspension or resumption, which needs no worker. `start` is the beginning of a
/// run that has had no turn.
pub(crate) fn control(
    context: &TurnContext<'_>,
    mut record: Instance,
    start: &[HistoryEvent],
    event: HistoryEvent,
) -> Turn {
    let mut events = vec![turn_started(context.now_us)];
    if let Some(EventType::ExecutionTerminated(terminated)) = &event.event_type {
        let output = terminated.input.clone();
        let completes = record.is_stopped() && output.as_deref() == Some(COMPLETED);
        let status = if completes {
            OrchestrationStatus::Completed
        } else {
            OrchestrationStatus::Terminated
        };

        // A parent's code would not expect that text as a result.
        let output = if completes { None } else { output };
        events.extend(start.iter().cloned().chain([event]));
        let mut turn = Turn::begin(context, record, events);
        turn.complete(context, UNNUMBERED, status, output, None);
        return turn;
    }

    // The history may have events that a worker has put aside during the suspension.
    record.needs_turn = !record.is_suspended && !Bug::ForgetTurnAfterResume.is_planted();
    // A worker that can run it may have connected during the suspension.
    record.is_stalled &= record.is_suspended;
    record.withdraw(TURN);
    events.extend(record.take_suspension(context.now_us));
    events.push(event);
    Turn::without_worker(context, record, events).restart_clock(context.now_us)
}

/// Marks the instance as stalled: no connected worker can continue it. Its new events are left for a worker that can.
pub(crate) fn stall(
    context: &TurnContext<'_>,
    mut record: Instance,
    stalled: pb::ExecutionStalledEvent,
) -> Turn {
    record.is_stalled = true;
    record.stall_reason = stalled.description().to_owned();
    record.failure = pause::error_in(&record.stall_reason);
    if record.failure.is_some() && record.halted_us().is_none() {
        record.repair.get_or_insert_default().paused_us = context.now_us;
    }
    let stalled = unnumbered_event(context.now_us, EventType::ExecutionStalled(stalled));
    Turn::without_worker(context, record, vec![stalled])
}
