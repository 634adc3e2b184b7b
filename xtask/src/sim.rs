//! `cargo xtask sim`: runs the simulated cluster for any number of seeds, or replays one seed.
//!
//! | flag | meaning | without it |
//! |---|---|---|
//! | `--seeds N` | how many seeds of each invariant | 1,000 |
//! | `--from S` | the first of them | 0 |
//! | `--seed S` | that seed alone, written out step by step | |
//! | `--only NAME` | the invariant of that file in `crates/sim/tests/invariants`; `work` is the model test, and `work::jobs` one of its adapters. Or `events`: the histories of messages in `crates/blocks/events`, or `cluster`: the Raft engine, or `clocks`: its time, or `many-stores`: workflows with 64 stores and 200 processes | all |
//!
//! The normal test run has a few seeds of each; this command runs more, optimised.

use crate::shell;
use anyhow::{Context, Result, bail};

#[derive(Debug, PartialEq, Eq)]
struct Plan {
    from: u64,
    seeds: u64,
    shown: bool,
    only: Option<String>,
}

/// Simulations among the tests of other crates: the name, the package and the test.
const OTHERS: [(&str, &str, &str); 3] = [
    ("clocks", "outrigger-engine-raft", "clocks::one_wrong_clock"),
    ("events", "outrigger-events", "order::histories"),
    ("cluster", "outrigger-engine-raft", "faults::nothing_is_lost"),
];

/// Workflows with 64 stores and 200 processes. It runs only when it is asked for, since each seed takes long.
const MANY_STORES: &str = "many-stores";

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let plan = plan(arguments)?;
    let only = plan.only.as_deref();
    if only == Some(MANY_STORES) {
        // The replay of a seed leaves out the planted bugs.
        let tests = if plan.shown { "moves_among_many_stores" } else { "among_many_stores" };
        let arguments = ["--ignored", tests].map(str::to_owned);
        return simulate(&plan, &["outrigger-sim", "--test", "invariants"], arguments.into_iter());
    }
    if OTHERS.iter().all(|(name, ..)| only != Some(name)) {
        let only = only.map(|name| format!("{name}::"));
        simulate(&plan, &["outrigger-sim", "--test", "invariants"], only.into_iter())?;
    }
    for (_, package, test) in
        OTHERS.iter().filter(|(name, ..)| only.is_none_or(|only| only == *name))
    {
        simulate(&plan, &[package, "--lib"], [(*test).to_owned()].into_iter())?;
    }
    Ok(())
}

fn simulate(plan: &Plan, target: &[&str], only: impl Iterator<Item = String>) -> Result<()> {
    let mut command = shell::cargo(&["test", "--release", "--locked", "--package"]);
    command.args(target).args(["--", "--nocapture"]).args(only);
    command.env("OUTRIGGER_SEED", plan.from.to_string());
    command.env("OUTRIGGER_SEEDS", plan.seeds.to_string());
    if plan.shown {
        // One after the other, so that their lines do not mix.
        command.arg("--test-threads=1").env("OUTRIGGER_SHOW", "1");
    }
    shell::run(&mut command)
}

fn plan(arguments: &[String]) -> Result<Plan> {
    let mut plan = Plan { from: 0, seeds: 1_000, shown: false, only: None };
    let mut rest = arguments.iter();
    while let Some(flag) = rest.next() {
        let value = rest.next().with_context(|| format!("{flag} needs a value"))?;
        let number = value.parse().with_context(|| format!("{flag} needs a number, not {value}"));
        match flag.as_str() {
            "--seed" => (plan.from, plan.seeds, plan.shown) = (number?, 1, true),
            "--seeds" => plan.seeds = number?,
            "--from" => plan.from = number?,
            "--only" => plan.only = Some(value.clone()),
            other => bail!("sim knows --seed, --seeds, --from, --only; not {other}"),
        }
    }
    Ok(plan)
}

#[cfg(test)]
mod tests {
    use super::{Plan, plan};

    #[test]
    fn reads_what_is_asked_for() {
        let asked =
            |text: &str| plan(&text.split_whitespace().map(str::to_owned).collect::<Vec<_>>());
        let one = asked("--seed 17 --only fair_queue").unwrap();
        let only = Some("fair_queue".to_owned());
        assert_eq!(one, Plan { from: 17, seeds: 1, shown: true, only });
        let some = asked("--seeds 5 --from 9").unwrap();
        assert_eq!((some.from, some.seeds, some.shown), (9, 5, false));
        assert!(asked("--seeds many").is_err());
        assert!(asked("--seed").is_err());
    }
}
