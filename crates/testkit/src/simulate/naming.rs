//! Turns the interactions of a run into faults for later runs.
//!
//! A later run has other generated ids, and its concurrent requests have another order. So a fault names its interaction by what
//! two runs without faults have in common: the parties, the operation, the stable words of subject and cause, and the occurrence.

use crate::{
    fault::Fault,
    fault_kind::FaultKind,
    interaction::{Interaction, Kind, TEST},
};
use std::{collections::BTreeSet, num::NonZeroUsize};

/// A number of this length may be a time, which two runs can share by chance.
const TIME_DIGITS_MIN: usize = 8;
/// Of reads with one name, as of a loop that polls, only the first few get faults.
const READS_MAX: usize = 3;
/// The same for other interactions, as of a job that recurs.
const OCCURRENCES_MAX: usize = 6;

/// The faults that can really happen to an interaction. What the runtime's guarantees exclude is left out.
fn possible_faults(interaction: &Interaction, is_harsh: bool) -> Vec<FaultKind> {
    use FaultKind::{Delay, Duplicate, Fail, KillAfter, KillBefore, Late, LoseResponse, Outage};
    let mut faults = match interaction.kind {
        Kind::Read => vec![Fail],
        Kind::Write => vec![LoseResponse, Fail, KillAfter, Delay, KillBefore],
        // The other faults are injected where the runtime passes the call on.
        Kind::Invoke => vec![LoseResponse, KillAfter],
        Kind::ActivityResult => vec![KillBefore],
        // The runtime repeats a call only after a lost response, and only as its policies and keys allow.
        Kind::Call | Kind::Compensation => vec![LoseResponse, Fail, KillAfter, Delay, Late],
        Kind::Step => vec![LoseResponse, Outage, Fail, KillAfter, Delay, Late],
        Kind::Delivery => vec![LoseResponse, Fail, KillAfter, Delay, Duplicate, Late],
    };

    let is_of_state = ["save", "delete", "transaction"].contains(&&*interaction.operation);
    match interaction.kind {
        Kind::Write if is_harsh && is_of_state => faults.push(Late),
        Kind::Call | Kind::Delivery if is_harsh && interaction.from != TEST => faults.push(Outage),
        _ => {}
    }
    faults.retain(|fault| !(*fault == Late && interaction.is_exclusive));
    faults
}

pub(super) struct Naming {
    baselines: [Vec<Interaction>; 2],
    /// The words of both runs, and those of only one.
    stable: BTreeSet<String>,
    generated: BTreeSet<String>,
}

fn is_separator(character: char) -> bool {
    !character.is_alphanumeric()
}

fn words(run: &[Interaction]) -> BTreeSet<String> {
    run.iter()
        .flat_map(|interaction| interaction.subject.split(is_separator))
        .map(str::to_owned)
        .collect()
}

impl Naming {
    pub(super) fn new(baselines: [Vec<Interaction>; 2]) -> Self {
        let [first, second] = baselines.each_ref().map(|run| words(run));
        Self { baselines, stable: &first & &second, generated: &first ^ &second }
    }

    fn is_stable(&self, word: &str) -> bool {
        if self.stable.contains(word) {
            return word.chars().filter(char::is_ascii_digit).count() < TIME_DIGITS_MIN;
        }
        // Only the recovery from a fault has it, so its looks must decide.
        !self.generated.contains(word)
            && word.chars().all(char::is_lowercase)
            && !word.chars().all(|character| character.is_ascii_hexdigit())
    }

    /// `text` with one star from its first generated word to its last. Ids have separators in varying places.
    fn pattern(&self, text: &str) -> String {
        let pieces = Vec::from_iter(text.split_inclusive(is_separator));
        let is_generated = |piece: &&str| {
            let word = piece.trim_end_matches(is_separator);
            !word.is_empty() && !self.is_stable(word)
        };
        let Some((first, last)) =
            pieces.iter().position(is_generated).zip(pieces.iter().rposition(is_generated))
        else {
            return text.to_owned();
        };
        let start = pieces[..first].concat();
        let end = pieces[last..].concat();

        // Base64 has these two among its digits.
        let in_ids = ['-', '_'];
        format!(
            "{}*{}",
            start.trim_end_matches(in_ids),
            end.trim_start_matches(char::is_alphanumeric).trim_start_matches(in_ids)
        )
    }

    /// The faults for the interactions of `run` from the position `start` on, the most promising first.
    pub(super) fn faults(&self, run: &[Interaction], start: usize, is_harsh: bool) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (position, interaction) in run.iter().enumerate().skip(start) {
            for kind in possible_faults(interaction, is_harsh) {
                let mut fault = Fault {
                    kind,
                    from: interaction.from.clone(),
                    to: interaction.to.clone(),
                    operation: interaction.operation.clone(),
                    subject: self.pattern(&interaction.subject),
                    cause: self.pattern(&interaction.cause),
                    occurrence: NonZeroUsize::MIN,
                };
                if !fault.matches(interaction) || interaction.fault.is_some() {
                    continue;
                }

                let [in_first, in_second] = self.baselines.each_ref().map(|run| count(&fault, run));
                if in_first != in_second {
                    // The cause is known only when the app's handlers happen not to overlap.
                    fault.cause.clear();
                }
                fault.occurrence =
                    NonZeroUsize::MIN.saturating_add(count(&fault, &run[..position]));
                let most = if interaction.kind == Kind::Read { READS_MAX } else { OCCURRENCES_MAX };
                if fault.occurrence.get() <= most {
                    faults.push((rank(interaction, &run[..position]), fault));
                }
            }
        }
        faults.sort_by_key(|(rank, fault)| (*rank, fault.kind));
        faults.into_iter().map(|(_, fault)| fault).collect()
    }

    /// Whether the interaction of `fault` happens only after another fault, as a retry or a compensation does.
    pub(super) fn is_recovery(&self, fault: &Fault) -> bool {
        self.baselines.iter().all(|run| count(fault, run) < fault.occurrence.get())
    }
}

fn count(fault: &Fault, run: &[Interaction]) -> usize {
    run.iter().filter(|interaction| fault.matches(interaction)).count()
}

/// How many of the `earlier` interactions probably came from the same line of code. The second order of a scenario teaches less
/// than the first.
fn rank(interaction: &Interaction, earlier: &[Interaction]) -> usize {
    fn place(interaction: &Interaction) -> [&str; 5] {
        let first_word =
            |text| str::split(text, is_separator).find(|word| !word.is_empty()).unwrap_or_default();
        [
            &interaction.from,
            &interaction.to,
            &interaction.operation,
            first_word(&interaction.subject),
            first_word(&interaction.cause),
        ]
    }
    earlier.iter().filter(|other| place(other) == place(interaction)).count()
}

#[cfg(test)]
mod tests {
    use super::Naming;
    use crate::{
        fault_kind::FaultKind,
        interaction::{Interaction, Kind, TEST},
    };

    fn saves(keys: &[&str]) -> Vec<Interaction> {
        keys.iter().map(|key| Interaction::new(Kind::Write, "shop", "store", "save", key)).collect()
    }

    #[test]
    fn a_name_survives_other_ids_and_another_order() {
        let first = saves(&[
            "order/7f3a-91bc/lines",
            "stock/1",
            "stock/2",
            "at/1798761600",
            "order/0c11-ab/lines",
        ]);

        let second = saves(&[
            "stock/2",
            "order/55de-e2/lines",
            "stock/1",
            "at/1798761600",
            "order/9a-77b/lines",
        ]);
        let mut faults = Naming::new([first.clone(), second]).faults(&first, 0, false);
        faults.retain(|fault| fault.kind == FaultKind::Fail);

        let names =
            Vec::from_iter(faults.iter().map(|it| format!("{} {}", it.subject, it.occurrence)));
        assert_eq!(
            names,
            ["order/*/lines 1", "stock/1 1", "at/* 1", "stock/2 1", "order/*/lines 2"]
        );
    }

    #[test]
    fn what_cannot_happen_is_not_injected() {
        let with_key = Interaction {
            is_exclusive: true,
            ..Interaction::new(Kind::Call, TEST, "stub", "call", "/")
        };
        let run = vec![with_key, Interaction::new(Kind::Write, TEST, "store", "save", "seed")];
        let faults = Naming::new([run.clone(), run.clone()]).faults(&run, 0, true);
        assert_eq!(
            Vec::from_iter(faults.iter().map(|it| it.kind)),
            [FaultKind::LoseResponse, FaultKind::Fail, FaultKind::Delay]
        );
    }

    #[test]
    fn rare_faults_are_tried_only_on_request() {
        let mut run = saves(&["seat"]);
        run.push(Interaction::new(Kind::Delivery, "runtime", "shop", "job", "end"));
        let naming = Naming::new([run.clone(), run.clone()]);
        let mut rare = naming.faults(&run, 0, true);
        rare.retain(|fault| !naming.faults(&run, 0, false).contains(fault));
        assert_eq!(
            Vec::from_iter(rare.iter().map(|it| (it.kind, &*it.subject))),
            [(FaultKind::Outage, "end"), (FaultKind::Late, "seat")]
        );
    }
}
