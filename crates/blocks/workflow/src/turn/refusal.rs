//! Recognises the responses with which a worker shows that it lacks the right code. Another worker may have it.

use super::pause;
use crate::{
    functions::messages::{TurnOutcome, TurnResult},
    record::Instance,
};
use outrigger_proto::workflows::{
    self as pb, StalledReason, TaskFailureDetails, workflow_action::WorkflowActionType,
};

/// Begins the reason of a stall for which the worker does not know the workflow. The protocol has no code for that.
const UNKNOWN_WORKFLOW: &str = "Workflow not available: ";

/// Why a worker cannot run a turn.
pub(crate) enum Refusal {
    /// If no worker can, the instance stalls with this reason.
    Stall(StalledReason, String),
    /// The worker does not know the workflow, which has not begun. If none does, the instance fails as the response says.
    Unknown,
}

/// Why the worker that sent `response` cannot run the instance; `None` if it can.
pub(crate) fn of_turn(
    record: &Instance,
    response: &pb::WorkflowResponse,
    last_worker: LastWorker,
) -> Option<Refusal> {
    let has_just_continued = record.is_new && record.started_us > 0;
    let version = response.version.as_ref();
    let lacks_version = |action: &pb::WorkflowAction| {
        matches!(
            action.workflow_action_type,
            Some(WorkflowActionType::WorkflowVersionNotAvailable(_))
        )
    };
    if response.actions.iter().any(lacks_version) {
        let name = record.code_version.as_deref().or(version.map(|version| version.name()));
        let why = format!("Version not available: {}", name.unwrap_or_default());
        return Some(Refusal::Stall(StalledReason::VersionNotAvailable, why));
    }

    let failure = endings(response).find_map(|ending| ending.failure_details.as_ref());
    let patches = version.map_or(&[][..], |version| &version.patches);
    let why = match failure {
        Some(failure) if is_unregistered(failure, &record.name) => {
            return Some(of_unknown(record));
        }
        // SDKs report this as a failure of the workflow, but the instance can go on once the code is restored.
        Some(failure) if is_divergence(failure) => divergence(&failure.error_message),
        // The new run has no history to replay, but its input comes from code that expected it to go on.
        Some(failure) if has_just_continued && last_worker != LastWorker::Same => format!(
            "ReplayError: restore the workflow's code, or terminate the instance: after other code has continued it as new, the code fails with {}: {:.1000}",
            failure.error_type, failure.error_message
        ),
        // An SDK may leave the patches out of a failure.
        Some(_) if patches.is_empty() => return None,
        _ if patches.starts_with(&record.patches) => return None,
        _ => format!(
            "Patch mismatch. History patches: [{}], current patches: [{}]. ",
            record.patches.join(", "),
            patches.join(", ")
        ),
    };
    Some(Refusal::Stall(StalledReason::PatchMismatch, why))
}

/// The refusal of a worker that does not know the workflow.
pub(crate) fn of_unknown(record: &Instance) -> Refusal {
    if record.started_us == 0 {
        return Refusal::Unknown;
    }
    // The name of a workflow that has begun is no mistake: its code is missing.
    let why = format!("{UNKNOWN_WORKFLOW}{}", record.name);
    Refusal::Stall(StalledReason::VersionNotAvailable, why)
}

/// How much of an instance's code a worker has, from least to most.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Knowledge {
    Nothing,
    OtherVersions,
    Code,
}

impl Knowledge {
    fn behind(stall: &pb::ExecutionStalledEvent) -> Self {
        if stall.reason() != StalledReason::VersionNotAvailable {
            Self::Code
        } else if stall.description().starts_with(UNKNOWN_WORKFLOW) {
            Self::Nothing
        } else {
            Self::OtherVersions
        }
    }
}

/// The stall to report when two workers or processes refuse a turn. The one that has more of the code knows better what
/// is wrong with it. Between equals, the later one counts.
pub(crate) fn more_informative(
    earlier: pb::ExecutionStalledEvent,
    later: pb::ExecutionStalledEvent,
) -> pb::ExecutionStalledEvent {
    if Knowledge::behind(&earlier) > Knowledge::behind(&later) { earlier } else { later }
}

fn divergence(message: &str) -> String {
    format!(
        "NonDeterminismError: restore the workflow's code, or terminate the instance: {message:.1000}"
    )
}

/// The same as [`of_turn`] for a durable function, whose worker says what is wrong. Its errors pause it if it `pauses`.
pub(crate) fn of_function(record: &Instance, result: &TurnResult, pauses: bool) -> Option<Refusal> {
    let error = || result.error.clone().unwrap_or_default().into_failure();
    let why = match result.outcome {
        TurnOutcome::Unknown | TurnOutcome::Uncached => return Some(of_unknown(record)),
        TurnOutcome::Diverged => divergence(&error().error_message),
        TurnOutcome::Raised if pauses => pause::reason_for(&error()),
        _ => return None,
    };
    Some(Refusal::Stall(StalledReason::PatchMismatch, why))
}

/// The actions of `response` that end the run, in the order in which they were made.
///
/// Go's SDK goes on replaying after the code has ended, adds a failure of its own at the next stored step, and shuffles the two.
pub(crate) fn endings(
    response: &pb::WorkflowResponse,
) -> impl Iterator<Item = &pb::CompleteWorkflowAction> {
    let mut endings = Vec::new();
    for action in &response.actions {
        if let Some(WorkflowActionType::CompleteWorkflow(ending)) = &action.workflow_action_type {
            endings.push((action.id, ending));
        }
    }
    endings.sort_by_key(|(id, _)| *id);
    endings.into_iter().map(|(_, ending)| ending)
}

/// Whether the failure says that the worker has no workflow or activity called `name`.
pub(crate) fn is_unregistered(failure: &TaskFailureDetails, name: &str) -> bool {
    let TaskFailureDetails { error_type, error_message, .. } = failure;
    // The SDKs for Go and Java have no error type for this.
    error_type.contains("NotRegistered") && error_message.contains(name)
        || error_message.ends_with(&format!(" named '{name}' is not registered"))
        || *error_message == format!("No factory found for orchestrator: {name}")
        || *error_message == format!("No activity task named '{name}' is registered.")
}

fn is_divergence(failure: &TaskFailureDetails) -> bool {
    // The Go SDK has no error type for this.
    failure.error_type.contains("NonDeterminis")
        || failure.error_message.starts_with("a previous execution called ")
}

/// Who took an instance's last turn, as seen from the worker that has responded now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum LastWorker {
    Same,
    Other,
    /// A release before 0.5 stored the turn. It let code in Go and Java rename its steps, perhaps long ago.
    Unrecorded,
}

impl LastWorker {
    pub(crate) fn of(record: &Instance, responding: u64) -> Self {
        match record.worker {
            0 => Self::Unrecorded,
            last if last == responding => Self::Same,
            _ => Self::Other,
        }
    }
}
