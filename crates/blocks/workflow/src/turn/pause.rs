//! `onError: pause`. A failure is taken as a sign that the worker lacks the right code, like a replay that diverges.
//!
//! So the instance stalls: the turn is not stored, its events wait, and it is tried again whenever a worker connects.

use crate::events::{decoded, error_text, failure, is_declined, outcome_of, quotes};
use bytes::Bytes;
use outrigger_proto::workflows::TaskFailureDetails;

/// What the reason of such a stall begins with, before the error. It travels through offers and is parsed from there.
const PREFIX: &str = "Paused until a deploy or a retry, since the code fails with ";

/// The reason for which the instance pauses, unless the `error` with which its code has ended is meant to be final.
/// `events` are all that the code was given.
pub(crate) fn reason<'a>(
    events: impl Iterator<Item = &'a Bytes>,
    error: &TaskFailureDetails,
) -> Option<String> {
    // The SDKs wrap the error of a step in one of their own, which does not say that it is final.
    let passes_on_refusal = || {
        events.filter_map(|event| decoded(event).ok()).any(|event| {
            let cause = outcome_of(&event).and_then(|(_, failure)| failure);
            cause.is_some_and(|cause| is_declined(cause) && quotes(error, cause))
        })
    };
    if is_declined(error) || passes_on_refusal() {
        return None;
    }
    Some(reason_for(error))
}

/// The reason of a pause for `error`.
pub(crate) fn reason_for(error: &TaskFailureDetails) -> String {
    format!("{PREFIX}{}", error_text(error))
}

/// The error in the reason for a stall, if that stall is a pause.
pub(crate) fn error_in(reason: &str) -> Option<TaskFailureDetails> {
    let (error_type, message) = reason.strip_prefix(PREFIX)?.split_once(": ")?;
    Some(failure(error_type, message.to_owned()))
}
