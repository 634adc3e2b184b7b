//! The result of a simulation, for people.

use super::{
    diagram,
    results::{Finding, Results, Verdict},
    run::{Defect, Run},
};
use crate::{
    fault::Fault,
    fault_kind::FaultKind,
    interaction::{Interaction, Kind},
};
use outrigger_command::output::shell_value;

/// How many faults that were not reached are named.
const LISTED_MAX: usize = 5;

fn counted(count: usize, noun: &str) -> String {
    format!("{count} {noun}{}", if count == 1 { "" } else { "s" })
}

/// The value of `--replay`.
pub(super) fn replay_word(faults: &[Fault]) -> String {
    Vec::from_iter(faults.iter().map(Fault::to_string)).join("+")
}

pub(super) fn text(results: &Results) -> String {
    let mut lines = Vec::new();
    for (position, finding) in results.findings.iter().enumerate() {
        lines.push(format!("Failure {}\n", position + 1));
        lines.extend(
            describe(finding).lines().map(|line| format!("  {line}").trim_end().to_owned()),
        );
        let same = results.trials.iter().filter(|trial| trial.verdict == Verdict::Failed(position));
        lines.extend(
            same.skip(1)
                .map(|trial| format!("  The same happens with {}", replay_word(&trial.faults))),
        );
        lines.push(String::new());
    }

    let tried = |faults| results.trials.iter().filter(|trial| trial.faults.len() == faults).count();
    if results.singles > 0 {
        let pairs = if results.pairs > 0 {
            format!(", and {} of {} pairs", tried(2), results.pairs)
        } else {
            String::new()
        };
        lines.push(format!("Tried {} of {} single faults{pairs}.", tried(1), results.singles));
    }

    let not_reached =
        Vec::from_iter(results.trials.iter().filter(|trial| trial.verdict == Verdict::NotReached));
    if !not_reached.is_empty() {
        lines.push(format!(
            "In {}, the interaction for the fault was not reached, for example:",
            counted(not_reached.len(), "run")
        ));
        lines.extend(
            not_reached
                .iter()
                .take(LISTED_MAX)
                .map(|trial| format!("  {}", replay_word(&trial.faults))),
        );
    }

    lines.push(format!(
        "{}, {}, {}",
        counted(results.interactions, "interaction"),
        counted(results.runs, "run"),
        counted(results.findings.len(), "failure")
    ));
    if !results.untried.is_empty() && results.findings.is_empty() {
        let needed = results.took.mul_f64(results.singles as f64 / tried(1).max(1) as f64);
        lines.push(format!(
            "But the budget has left {} UNTRIED. All need about --budget {}s.",
            counted(results.untried.len(), "single fault"),
            needed.as_secs() + 1
        ));
    }
    lines.join("\n")
}

/// One finding with its diagram.
pub(super) fn describe(Finding { run, has_repeated }: &Finding) -> String {
    let mut faults = Vec::from_iter(run.interactions.iter().filter_map(|interaction| {
        Some(format!("{interaction}    {}", what_happened(interaction, interaction.fault?)))
    }));
    faults.dedup();
    if faults.is_empty() {
        faults.push("No fault was injected.".to_owned());
    }

    let mut paragraphs = vec![faults.join("\n")];
    paragraphs.extend(run.defect.as_ref().map(Defect::to_string));
    if !run.scenario.is_success() {
        paragraphs.push("The scenario failed too. That is allowed, so the check must accept that its requests may not have been handled.".to_owned());
    }
    paragraphs.push(diagram::draw(&run.interactions));
    if !has_repeated {
        paragraphs.push("This failure did not repeat, so it depends on timing.".to_owned());
    }

    paragraphs.push(format!("Hint: {}", hint(run)));
    if !run.faults.is_empty() {
        paragraphs.push(format!(
            "Replay: {} --replay {}",
            own_command_line(),
            replay_word(&run.faults)
        ));
    }
    paragraphs.join("\n\n")
}

fn what_happened(interaction: &Interaction, fault: FaultKind) -> String {
    let app = interaction.process.as_deref().unwrap_or_default();
    match fault {
        FaultKind::LoseResponse => "had its effect, but the response was lost".to_owned(),
        FaultKind::Outage => "failed before its effect, at every attempt".to_owned(),
        FaultKind::Fail => "failed before its effect".to_owned(),
        FaultKind::KillAfter => format!("had its effect, and then {app} was killed"),
        FaultKind::Delay => "was slow, and others overtook it".to_owned(),
        FaultKind::Duplicate => "was delivered twice".to_owned(),
        FaultKind::Late => "timed out, and arrived later".to_owned(),
        FaultKind::KillBefore => format!("was not sent, because {app} was killed"),
    }
}

/// The usual cause of a failure with the run's last fault.
fn hint(run: &Run) -> &'static str {
    use FaultKind::{Delay, Duplicate, KillAfter, Late, LoseResponse, Outage};
    if run
        .defect
        .as_ref()
        .is_some_and(|defect| defect.to_string().contains("ERR_IDEMPOTENCY_INTERRUPTED"))
    {
        return "commit the effect together with the key, and set `onInterruption: repeat`. See docs/concepts/idempotency.md.";
    }

    let last = run
        .interactions
        .iter()
        .rev()
        .find_map(|interaction| Some((interaction.kind, interaction.fault?)));
    match last {
        None | Some((Kind::Write, Delay)) => {
            "another request may have changed the value after it was read. Write with its etag or version, and decide again after a conflict. See docs/concepts/state.md."
        }
        Some((Kind::Write, Late)) => {
            "a write can arrive after its lock has expired, or after a newer one. Give it a fence or an etag. See docs/concepts/clients.md."
        }
        Some((Kind::Call | Kind::Delivery, Outage)) => {
            "all retries were used up. Work that must not be lost needs unlimited retries, or a saga. See docs/concepts/sagas.md."
        }
        Some((_, Outage)) => {
            "a step that may have had an effect is compensated, so a compensation must cope with nothing to undo. See docs/concepts/sagas.md."
        }
        Some((Kind::ActivityResult, _)) => {
            "an activity runs again if its result is lost, so it must be idempotent. See docs/concepts/workflows.md."
        }
        Some((Kind::Delivery, Delay | Late)) => {
            "events keep their order only if they share a partition key. See docs/concepts/events.md."
        }
        Some((Kind::Delivery, LoseResponse | Duplicate)) => {
            "delivery is at least once, so the handler must be idempotent. See docs/concepts/clients.md."
        }
        Some((Kind::Read, _)) => {
            "the app may take a failed read for a missing value, or acknowledge work that has failed."
        }
        Some((Kind::Write, _)) => {
            "changes that belong together need one commit, and a retry needs the same id as the first attempt. See docs/concepts/clients.md."
        }
        Some((kind, KillAfter)) if kind.is_callback() => {
            "the app may respond before its work is stored, or keep state in memory."
        }
        Some((_, LoseResponse | Late | KillAfter)) => {
            "a call that has failed may have had its effect. Retry with the same idempotency key, and let the callee check it. See docs/concepts/idempotency.md."
        }
        Some(_) => {
            "work that fails or comes late must be retried or undone. A saga does both. See docs/concepts/sagas.md."
        }
    }
}

/// The command line of this process without `--replay`.
fn own_command_line() -> String {
    let mut words = vec!["outrigger".to_owned()];
    let mut arguments =
        std::env::args_os().skip(1).map(|argument| argument.to_string_lossy().into_owned());
    while let Some(word) = arguments.next() {
        if word == "--replay" {
            arguments.next();
        } else if !word.starts_with("--replay=") {
            words.push(shell_value(&word));
        }
    }
    words.join(" ")
}
