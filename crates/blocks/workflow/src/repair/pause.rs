//! `onError: pause`. A failure is taken as a sign that the worker lacks the right code, like a replay that diverges.
//!
//! So the instance stalls: the turn is not stored, its events wait, and it is tried again whenever a worker connects.

use super::{note::error_text, plan::quotes, steps::outcome_of};
use crate::{history::decoded, refusal::is_declined, turn::failure, workers::Task};
use outrigger_proto::workflows::TaskFailureDetails;

/// What the reason of such a stall begins with, before the error. It travels through offers and is parsed from there.
const PREFIX: &str = "Paused until a deploy or a retry, since the code fails with ";

/// The reason for which the instance pauses, unless the `error` with which its code has ended `task` is meant to be final.
pub(crate) fn reason(task: &Task, error: &TaskFailureDetails) -> Option<String> {
    // The SDKs wrap the error of a step in one of their own, which does not say that it is final.
    let passes_on_refusal = || {
        let events = task.request.new_events.iter().chain(&task.past);
        events.filter_map(|event| decoded(event).ok()).any(|event| {
            let cause = outcome_of(&event).and_then(|(_, failure)| failure);
            cause.is_some_and(|cause| is_declined(cause) && quotes(error, cause))
        })
    };
    if is_declined(error) || passes_on_refusal() {
        return None;
    }
    Some(format!("{PREFIX}{}", error_text(error)))
}

/// The error in the reason for a stall, if that stall is a pause.
pub(crate) fn error_in(reason: &str) -> Option<TaskFailureDetails> {
    let (error_type, message) = reason.strip_prefix(PREFIX)?.split_once(": ")?;
    Some(failure(error_type, message.to_owned()))
}
