//! The steps of an order, and the count of how often each one started.
//!
//! Every step is idempotent, so its effects do not show whether it ran twice. A service therefore appends a line to a
//! file before it begins a step. The file is outside the runtime, and outlasts every kill.

use anyhow::{Context, Result};
use outrigger_kernel::Wall;
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Write,
    path::Path,
    time::Duration,
};

/// The file of starts, in the demo's folder.
const FILE: &str = "starts.log";
/// A process may live this long after the time that is noted for its kill.
const DYING_MS: u64 = 1_000;

/// A step of an order: an activity of its workflow, or the handler of an event.
pub(super) struct Step {
    pub(super) name: &'static str,
    pub(super) service: &'static str,
    pub(super) method: &'static str,
    /// How long the warehouse or the bank takes to answer.
    pub(super) takes: Duration,
    /// The final statuses of the orders that pass through it.
    outcomes: &'static [&'static str],
}

/// The method at which a service gets events.
pub(super) const EVENT: &str = "event";

pub(super) const STEPS: [Step; 7] = [
    step("reserve stock", "inventory", "reserve", 1_200, &["shipped", "cancelled"]),
    step("charge the card", "payments", "charge", 2_000, &["shipped", "cancelled"]),
    step("order shipping", "orders", "ship", 0, &["shipped"]),
    step("ship", "shipping", EVENT, 0, &["shipped"]),
    step("close the order", "orders", EVENT, 0, &["shipped"]),
    step("give back the stock", "inventory", "release", 0, &["cancelled"]),
    step("cancel the order", "orders", "cancel", 0, &["cancelled"]),
];

const fn step(
    name: &'static str,
    service: &'static str,
    method: &'static str,
    takes_ms: u64,
    outcomes: &'static [&'static str],
) -> Step {
    Step { name, service, method, takes: Duration::from_millis(takes_ms), outcomes }
}

/// The file of starts, open for appending.
pub(super) struct StartLog(File);

impl StartLog {
    pub(super) fn open(folder: &Path) -> Result<Self> {
        Ok(Self(File::options().create(true).append(true).open(folder.join(FILE))?))
    }

    /// Records that `step` starts for `order`. `event` is the id of the event that it handles, if any: a step that is
    /// repeated publishes a second event, and handling that one is no repeat.
    pub(super) fn record(&self, now: Wall, step: &Step, order: &str, event: &str) -> Result<()> {
        // One write, so that the lines of several processes do not mix.
        let line = format!("{}\t{}\t{order}\t{event}\n", now.0, step.name);
        (&self.0).write_all(line.as_bytes()).context("a start could not be recorded")
    }
}

/// How often the steps started.
#[derive(Debug, Default)]
pub(super) struct Executions {
    /// For each of [`STEPS`], how often it was asked for and how often it started.
    counts: [(usize, usize); STEPS.len()],
    kills: usize,
    /// Steps that started more often than once, and once more for each kill while their order was under way.
    pub(super) too_often: Vec<String>,
    /// Steps that an order needs and that did not start, and steps that it must not have and that did.
    pub(super) misplaced: Vec<String>,
}

impl Executions {
    /// Counts the starts in the demo's `folder`. `outcomes` has the final status that each accepted order is to reach,
    /// and when it was sent.
    pub(super) fn read(
        folder: &Path,
        outcomes: &BTreeMap<&str, (&str, Wall)>,
        kills: &[Wall],
    ) -> Result<Self> {
        let log = fs::read_to_string(folder.join(FILE)).context("the starts cannot be read")?;
        Ok(Self::count(&log, outcomes, kills))
    }

    fn count(log: &str, outcomes: &BTreeMap<&str, (&str, Wall)>, kills: &[Wall]) -> Self {
        let mut starts = BTreeMap::<_, Vec<u64>>::new();
        for line in log.lines() {
            if let [at, name, order, event] = line.split('\t').collect::<Vec<_>>()[..]
                && let Some(step) = STEPS.iter().position(|step| step.name == name)
            {
                starts.entry((order, step, event)).or_default().push(at.parse().unwrap_or(0));
            }
        }

        let mut counts = Self { kills: kills.len(), ..Self::default() };
        for (&(order, step, _), times) in &starts {
            counts.counts[step].0 += 1;
            counts.counts[step].1 += times.len();
            // Not from the step's first start: the call of a killed worker can reach a restarted service seconds later.
            let sent = outcomes.get(order).map_or(0, |(_, sent)| sent.0);
            let under_way = sent.saturating_sub(DYING_MS)..=times[times.len() - 1];
            if times.len() > 1 + kills.iter().filter(|kill| under_way.contains(&kill.0)).count() {
                let name = STEPS[step].name;
                let times = times.len();
                counts.too_often.push(format!("{order}: '{name}' started {times} times"));
            }
        }

        let mut asked = BTreeMap::<_, usize>::new();
        starts.keys().for_each(|&(order, step, _)| *asked.entry((order, step)).or_default() += 1);
        let repeated = starts.iter().filter(|(_, times)| times.len() > 1);
        let repeated: BTreeSet<&str> = repeated.map(|((order, ..), _)| *order).collect();
        for (order, (outcome, _)) in outcomes {
            for (index, Step { name, outcomes, .. }) in STEPS.iter().enumerate() {
                match (asked.get(&(*order, index)), outcomes.contains(outcome)) {
                    (None, true) => counts.misplaced.push(format!("{order}: no '{name}'")),
                    (Some(_), false) => counts.misplaced.push(format!("{order}: '{name}'")),
                    (Some(events @ 2..), true) if !repeated.contains(order) => {
                        counts.too_often.push(format!("{order}: {events} events for '{name}'"));
                    }
                    _ => {}
                }
            }
        }
        counts
    }

    /// A table of the steps and their starts.
    pub(super) fn table(&self) -> String {
        let mut table = "      step                  takes      due   started   repeats".to_owned();
        for (Step { name, takes, .. }, (due, started)) in STEPS.iter().zip(self.counts) {
            let takes = if takes.is_zero() { String::new() } else { format!("{takes:.1?}") };
            let repeats = started - due;
            table.push_str(&format!(
                "\n      {name:<21}{takes:>6}{due:>9}{started:>10}{repeats:>10}"
            ));
        }
        table
    }

    /// The verdict on repeats, in one line.
    pub(super) fn summary(&self) -> String {
        let due: usize = self.counts.iter().map(|(due, _)| due).sum();
        let started: usize = self.counts.iter().map(|(_, started)| started).sum();
        match (self.too_often.len(), started - due, self.kills) {
            (0, 0, _) => format!("every step ran once: {due} steps, {started} starts"),
            (0, repeats, kills) => {
                format!(
                    "repeats: {repeats}, kills: {kills}; no step more than once more for a kill"
                )
            }
            (steps, ..) => format!("steps that ran again without a kill to explain it: {steps}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Executions;
    use outrigger_kernel::Wall;

    const SHIPPED: &str = "10000\treserve stock\ta\t\n12000\tcharge the card\ta\t\n\
        14000\torder shipping\ta\t\n14010\tship\ta\te1\n14020\tclose the order\ta\te2\n";

    fn count(more: &str, outcome: &str, kills: &[u64]) -> Executions {
        let kills: Vec<Wall> = kills.iter().copied().map(Wall).collect();
        Executions::count(
            &format!("{SHIPPED}{more}"),
            &[("a", (outcome, Wall(9_900)))].into(),
            &kills,
        )
    }

    #[test]
    fn a_step_may_start_once_more_for_each_kill_while_its_order_was_under_way() {
        assert_eq!(count("", "shipped", &[]).summary(), "every step ran once: 5 steps, 5 starts");
        let twice = "13000\tcharge the card\ta\t\n";
        for unrelated in [&[][..], &[8_000], &[13_001]] {
            let found = count(twice, "shipped", unrelated);
            assert_eq!(found.too_often, ["a: 'charge the card' started 2 times"]);
        }
        assert!(count(twice, "shipped", &[12_500]).too_often.is_empty());
        assert_eq!(count(&twice.repeat(2), "shipped", &[12_500]).too_often.len(), 1);
        assert!(count(&twice.repeat(2), "shipped", &[10_500, 12_500]).too_often.is_empty());
    }

    #[test]
    fn a_second_event_needs_a_repeated_step_that_published_it() {
        let second = "15010\tship\ta\te3\n";
        assert_eq!(count(second, "shipped", &[14_005]).too_often, ["a: 2 events for 'ship'"]);
        let published = format!("15000\torder shipping\ta\t\n{second}");
        assert!(count(&published, "shipped", &[14_005]).too_often.is_empty());
    }

    #[test]
    fn an_order_passes_through_the_steps_of_its_outcome_and_no_others() {
        assert!(count("", "shipped", &[]).misplaced.is_empty());
        let misplaced = count("", "cancelled", &[]).misplaced;
        assert_eq!(misplaced.len(), 5);
        assert_eq!([&misplaced[1], &misplaced[4]], ["a: 'ship'", "a: no 'cancel the order'"]);
    }
}
