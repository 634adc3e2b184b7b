//! Makes the retries of a rerun's steps like their first attempts. The SDKs know nothing of a rerun: they retry a step
//! with its old input, and the Python SDK also with another task execution id, which is an app's idempotency key.

use crate::{
    events::{call_hash, decoded, outcome_of, step_of},
    record::Instance,
};
use bytes::Bytes;
use outrigger_proto::workflows::{
    self as pb, HistoryEvent, create_timer_action::Origin, history_event::EventType,
    workflow_action::WorkflowActionType,
};

impl Instance {
    /// The task execution id of the activity that the SDK knows by the id `sdk_id`.
    pub(super) fn execution_id<'a>(&'a self, sdk_id: &'a str) -> &'a str {
        self.execution_ids.get(sdk_id).map_or(sdk_id, String::as_str)
    }

    /// Has all further attempts of the activity with the task execution id `used` get the id `new`.
    pub(crate) fn replace_execution_id(&mut self, used: String, new: &str) {
        for id in self.execution_ids.values_mut().filter(|id| **id == used) {
            new.clone_into(id);
        }
        self.execution_ids.insert(used, new.to_owned());
    }

    /// Gives the retry of the step whose input was replaced, if it is among `actions`, that input.
    pub(super) fn replace_input(
        &mut self,
        past: &[Bytes],
        new: &[HistoryEvent],
        actions: &mut [pb::WorkflowAction],
    ) {
        let Some(step) = &mut self.replacement else { return };
        step.attempt.take_if(|attempt| new.iter().any(|event| has_failed(event, *attempt)));
        for action in actions {
            let (name, input) = match &mut action.workflow_action_type {
                Some(WorkflowActionType::ScheduleTask(task)) => (&task.name, &mut task.input),
                Some(WorkflowActionType::CreateChildWorkflow(child)) => {
                    (&child.name, &mut child.input)
                }
                _ => continue,
            };
            if step.attempt.is_none()
                && call_hash(name, input.as_deref()) == step.asked
                && let Some(Ok(first)) = past.get(step.position as usize).map(decoded)
                && let Some((_, replaced)) = step_of(&first)
            {
                *input = replaced.map(str::to_owned);
                step.attempt = Some(action.id);
            }
        }
    }

    /// Links the retries among `actions` whose ids no attempt has had to the failures among the `new` events. An SDK
    /// retries in the order of the failures. If it retries only some of them, nothing is linked.
    pub(super) fn link_retries(
        &mut self,
        past: &[Bytes],
        new: &[HistoryEvent],
        actions: &[pb::WorkflowAction],
    ) {
        let mut failed: Vec<&str> = new.iter().filter_map(failure).collect();
        let mut unknown = Vec::new();
        for sdk_id in actions.iter().filter_map(retry) {
            match failed.iter().position(|id| *id == self.execution_id(sdk_id)) {
                Some(at) => drop(failed.remove(at)),
                None => unknown.push(sdk_id),
            }
        }

        if unknown.is_empty() || failed.is_empty() {
            return;
        }
        for event in past.iter().filter_map(|event| decoded(event).ok()) {
            unknown.retain(|sdk_id| failure(&event) != Some(self.execution_id(sdk_id)));
        }
        if unknown.len() == failed.len() {
            let pairs = unknown.into_iter().zip(failed);
            self.execution_ids.extend(pairs.map(|(sdk_id, id)| (sdk_id.to_owned(), id.to_owned())));
        }
    }
}

/// Whether `event` reports the failure of the activity or child workflow `number`.
fn has_failed(event: &HistoryEvent, number: i32) -> bool {
    outcome_of(event).is_some_and(|(ended, failure)| ended == number && failure.is_some())
}

/// The execution id of the activity whose failure `event` reports.
fn failure(event: &HistoryEvent) -> Option<&str> {
    match &event.event_type {
        Some(EventType::TaskFailed(failed)) => Some(&failed.task_execution_id),
        _ => None,
    }
}

/// The execution id of the activity whose next attempt `action` waits for.
fn retry(action: &pb::WorkflowAction) -> Option<&str> {
    match &action.workflow_action_type {
        Some(WorkflowActionType::CreateTimer(pb::CreateTimerAction {
            origin: Some(Origin::ActivityRetry(retry)),
            ..
        })) => Some(retry.task_execution_id.as_str()).filter(|id| !id.is_empty()),
        _ => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::events::unnumbered_event;
    use prost::Message;

    /// The links after a turn with the failures `new`, in which the SDK sets retry timers for `retried`.
    fn links(past: &[&str], new: &[&str], retried: &[&str]) -> Vec<String> {
        let failed = |id: &&str| {
            let failed =
                pb::TaskFailedEvent { task_execution_id: (*id).to_owned(), ..Default::default() };
            unnumbered_event(0, EventType::TaskFailed(failed))
        };
        let timer = |id: &&str| {
            let retry = pb::TimerOriginActivityRetry { task_execution_id: (*id).to_owned() };
            let origin = Some(Origin::ActivityRetry(retry));
            let timer = pb::CreateTimerAction { origin, ..Default::default() };
            let workflow_action_type = Some(WorkflowActionType::CreateTimer(timer));
            pb::WorkflowAction { workflow_action_type, ..Default::default() }
        };

        let past: Vec<Bytes> = past.iter().map(|id| failed(id).encode_to_vec().into()).collect();
        let new: Vec<_> = new.iter().map(failed).collect();
        let actions: Vec<_> = retried.iter().map(timer).collect();
        let mut record = Instance::default();
        record.link_retries(&past, &new, &actions);
        record.execution_ids.iter().map(|(sdk_id, id)| format!("{sdk_id}={id}")).collect()
    }

    #[test]
    fn a_retry_gets_the_id_of_its_own_first_attempt_and_of_no_other() {
        assert_eq!(links(&[], &["a"], &["x"]), ["x=a"]);
        assert_eq!(links(&[], &["a", "b", "c"], &["x", "b", "y"]), ["x=a", "y=c"]);
        assert_eq!(links(&[], &["a"], &["a"]), [""; 0]);
        assert_eq!(links(&[], &["a", "b"], &["x"]), [""; 0]);
        // The Go SDK sets the timer only when the workflow awaits the activity.
        assert_eq!(links(&["a"], &["b"], &["a"]), [""; 0]);
    }
}
