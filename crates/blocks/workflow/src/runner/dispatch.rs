//! Sends a turn to one worker after the other, until one has code that agrees with the instance's history.

use crate::{
    events::turn_started,
    functions::messages::{TurnOutcome, TurnResult},
    hub::Hub,
    record::Instance,
    turn::{
        ReplayCheck, pause,
        refusal::{self, LastWorker, Refusal},
    },
    workers::{
        Disconnect, MESSAGE_BYTES_MAX, Recipient, Sent, Task, Ticket, TurnRequest, response_to,
    },
};
use bytes::Bytes;
use outrigger_keyspace::StoreFault;
use outrigger_proto::workflows::{self as pb, StalledReason};
use outrigger_resources::saga::Options;
use outrigger_work::planted::Bug;
use prost::Message as _;
use std::sync::Arc;

/// What the workers have made of a turn.
pub(super) enum Outcome {
    /// A worker has run it.
    Response(Responder, pb::WorkflowResponse),
    /// No worker knows the workflow, and one has failed it with this response.
    Unknown(pb::WorkflowResponse),
    Stalled(pb::ExecutionStalledEvent),
    /// The worker has disconnected, apparently because it cannot receive a turn of this size in bytes.
    TooLarge(usize),
    /// The worker has disconnected, or the instance has changed meanwhile.
    Abandoned,
}

/// The worker that has run a turn.
pub(super) struct Responder {
    pub(super) worker: u64,
    /// For a durable function: the token of the turn, under which its worker keeps it.
    pub(super) token: Option<u64>,
    /// The steps that such a function no longer waits for.
    pub(super) withdrawn: Vec<i32>,
}

/// The response of one worker, and why it does not count, if it does not.
struct Judged {
    responder: Responder,
    response: pb::WorkflowResponse,
    refusal: Option<Refusal>,
}

impl From<Disconnect> for Outcome {
    fn from(disconnect: Disconnect) -> Self {
        match disconnect {
            Disconnect::TooLarge(bytes) => Self::TooLarge(bytes),
            Disconnect::Gone | Disconnect::OtherTooLarge => Self::Abandoned,
        }
    }
}

pub(super) fn stalled(reason: StalledReason, why: String) -> pb::ExecutionStalledEvent {
    pb::ExecutionStalledEvent { reason: reason.into(), description: Some(why) }
}

/// Has the workers run `task`.
pub(super) async fn ask_each(
    hub: &Hub,
    ticket: &mut Ticket,
    task: &Task,
    record: &Instance,
) -> Result<Outcome, StoreFault> {
    let mut asked = Vec::new();
    let mut outcome = Outcome::Abandoned;
    loop {
        // The worker of the last turn may have the history cached, and its code needs no check.
        let recipient = Recipient::Any { preferred: Some(record.worker), except: &asked };
        let Some(mut sent) = hub.workers.send_turn(ticket, task, recipient).await else { break };
        let judged = if sent.has_functions {
            match sent.function_result().await {
                // It is asked again, with the whole history.
                Ok(result) if result.outcome == TurnOutcome::Uncached && sent.was_cached => {
                    continue;
                }
                result => result.map(|result| judge_function(hub, task, record, &sent, result)),
            }
        } else {
            judge_sdk(hub, ticket, task, record, &mut sent).await?
        };
        let Judged { responder, response, refusal } = match judged {
            Ok(judged) => judged,
            Err(disconnect) => return Ok(disconnect.into()),
        };

        outcome = match (refusal, outcome) {
            (None, _) => return Ok(Outcome::Response(responder, response)),
            (Some(Refusal::Stall(reason, why)), Outcome::Stalled(earlier)) => {
                Outcome::Stalled(refusal::more_informative(earlier, stalled(reason, why)))
            }
            (Some(Refusal::Stall(reason, why)), _) => Outcome::Stalled(stalled(reason, why)),
            (Some(Refusal::Unknown), stalled @ Outcome::Stalled(..)) => stalled,
            (Some(Refusal::Unknown), _) => Outcome::Unknown(response),
        };
        if Bug::AskOneWorker.is_planted() {
            break;
        }
        asked.push(sent.worker);
    }
    Ok(outcome)
}

fn judge_function(
    hub: &Hub,
    task: &Task,
    record: &Instance,
    sent: &Sent,
    mut result: TurnResult,
) -> Judged {
    let fails = |options: Arc<Options>| options.fails_on_error;
    let pauses = result.outcome != TurnOutcome::Raised
        || !hub.documents.options_of(&record.name).is_some_and(fails);
    let refusal = refusal::of_function(record, &result, pauses);
    let withdrawn = std::mem::take(&mut result.withdrawn);
    Judged {
        responder: Responder { worker: sent.worker, token: Some(sent.token), withdrawn },
        response: result.into_response(&task.request.instance_id, record, hub.now_us()),
        refusal,
    }
}

/// Waits for the response of an SDK's worker, and checks that its code agrees with the history.
async fn judge_sdk(
    hub: &Hub,
    ticket: &mut Ticket,
    task: &Task,
    record: &Instance,
    sent: &mut Sent,
) -> Result<Result<Judged, Disconnect>, StoreFault> {
    let response = match response_to(sent).await {
        Ok(response) => response,
        Err(disconnect) => return Ok(Err(disconnect)),
    };
    let last_worker = LastWorker::of(record, sent.worker);
    // While an app moves from an SDK to our library, both may have a workflow of this name.
    let mut refusal = if record.is_function {
        Some(refusal::of_unknown(record))
    } else {
        refusal::of_turn(record, &response, last_worker)
    };
    for check in checks_for(hub, task, last_worker, sent, &response)? {
        if refusal.is_some() {
            break;
        }
        refusal = match Box::pin(replay(hub, ticket, task, sent.worker, &check)).await {
            Ok(refusal) => refusal,
            Err(disconnect) => return Ok(Err(disconnect)),
        };
    }

    let refusal = refusal.or_else(|| pause_for(hub, task, record, &response));
    let responder = Responder { worker: sent.worker, token: None, withdrawn: Vec::new() };
    Ok(Ok(Judged { responder, response, refusal }))
}

/// The stall that takes the place of a failure in `response`, if the workflow asks for that. A failed saga has been compensated.
fn pause_for(
    hub: &Hub,
    task: &Task,
    record: &Instance,
    response: &pb::WorkflowResponse,
) -> Option<Refusal> {
    let error = refusal::endings(response).next()?.failure_details.as_ref()?;
    if hub.extension().is_some() || !hub.documents.options_of(&record.name)?.pauses_on_error {
        return None;
    }
    let events = task.request.new_events.iter().chain(task.past.iter());
    pause::reason(events, error).map(|why| Refusal::Stall(StalledReason::PatchMismatch, why))
}

/// The checks that the `response` to `sent` needs, and that its worker can receive.
fn checks_for(
    hub: &Hub,
    task: &Task,
    last_worker: LastWorker,
    sent: &Sent,
    response: &pb::WorkflowResponse,
) -> Result<Vec<ReplayCheck>, StoreFault> {
    // An instance of an extension keeps the definition that it has started with, whatever is deployed.
    if hub.extension().is_some() {
        return Ok(Vec::new());
    }
    let mut checks = ReplayCheck::all_for(response, &task.past, last_worker)?;
    // A worker that caches histories may hold one that is too large for a single message.
    let bytes_max = sent.bytes.max(MESSAGE_BYTES_MAX);
    let bytes =
        |check: &ReplayCheck| task.past[..check.events].iter().map(Bytes::len).sum::<usize>();
    checks.retain(|check| bytes(check) < bytes_max);
    Ok(checks)
}

/// Has `worker` replay a part of the history. Returns why it cannot run the instance, if it cannot.
async fn replay(
    hub: &Hub,
    ticket: &mut Ticket,
    task: &Task,
    worker: u64,
    check: &ReplayCheck,
) -> Result<Option<Refusal>, Disconnect> {
    // The SDKs refuse a turn that has no new event at all.
    let new_events = vec![turn_started(hub.now_us()).encode_to_vec().into()];
    let task = Task {
        request: TurnRequest { new_events, ..task.request.clone() },
        past: task.past[..check.events].to_vec().into(),
        ..task.clone()
    };
    let sent = hub.workers.send_turn(ticket, &task, Recipient::Only(worker)).await;
    let response = response_to(&mut sent.ok_or(Disconnect::Gone)?).await?;
    Ok(check.objection(&response).map(|why| Refusal::Stall(StalledReason::PatchMismatch, why)))
}
