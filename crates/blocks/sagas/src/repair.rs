//! What `workflow retry` means for a saga: `saga retry` for one that waits for an operator, or `saga skip` with a result.

use crate::{
    facts::{Facts, Try, parsed},
    task::{Failure, FailureKind, PAYLOAD_BYTES_MAX},
    walk::Status,
};
use bytes::Bytes;
use outrigger_proto::workflows::OrchestrationStatus;
use outrigger_resources::json::Json;
use outrigger_server::clock;
use outrigger_workflow::{Instance, OperatorWait, Retry, RetryCommand, RetryError, api};
use serde_json::json;

/// The step at which a saga waits for an operator, if it does.
pub(crate) fn operator_wait(instance: &Instance) -> Option<OperatorWait> {
    let status: Status = serde_json::from_str(instance.custom_status.as_deref()?).ok()?;
    let since_us = clock::instant(&status.since).map_or(0, |time| time.0.saturating_mul(1_000));
    let wait = OperatorWait { step: status.step, message: status.cause, since_us };
    status.needs_operator.then_some(wait)
}

/// The command for the saga with this record and this history.
pub(crate) fn command(
    instance: &Instance,
    history: &[Bytes],
    retry: &Retry,
) -> Result<RetryCommand, RetryError> {
    if instance.status() == OrchestrationStatus::Failed {
        return Err(RetryError::Refused("the saga has compensated its steps: start a new one"));
    }
    let Some(OperatorWait { step, since_us, .. }) = operator_wait(instance) else {
        return Err(RetryError::NotFailed(api::status(instance)));
    };
    if retry.from.is_some() {
        return Err(RetryError::Refused("a saga goes on only from the step at which it waits"));
    }
    if retry.if_failed_by_us.is_some_and(|by_us| since_us > by_us) {
        return Err(RetryError::Outdated);
    }

    if let Some(result) = &retry.result {
        if result.len() > PAYLOAD_BYTES_MAX {
            return Err(RetryError::Refused("the result of a saga's step has at most 1 MiB"));
        }
        let input = Json::from(json!({ "step": step })).with("result", parsed(Some(result)));
        return Ok(RetryCommand { step, name: "skip", input: input.to_string() });
    }

    let facts = Facts::of(history);
    let Some(tries) = facts.tries.get(&step) else {
        return Err(RetryError::Refused(
            "the saga waits for a signal: raise that, or add --result",
        ));
    };
    // This may be one of thousands in a bulk retry, for which nobody has looked at what the step has done.
    if may_repeat_effect(tries) {
        return Err(RetryError::Refused(
            "the saga's step may have had its effect: find out, and then use `saga retry` or --result",
        ));
    }
    let input = Json::Plain(facts.last_ended(&step).into()).to_string();
    Ok(RetryCommand { step, name: "retry", input })
}

/// Whether an attempt with the last key has had an unknown outcome, or a response that the saga could not use. The next attempt may
/// then get a new key, so that the target does not know it for a repetition.
fn may_repeat_effect(tries: &[Try]) -> bool {
    let last_key = tries.last().map(|last| &last.key);
    let mut ends =
        tries.iter().filter(|tried| Some(&tried.key) == last_key).flat_map(|tried| &tried.end);
    ends.any(|end| matches!(end.result, Ok(_) | Err(Failure(FailureKind::Unknown, _))))
}
