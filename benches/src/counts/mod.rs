//! How many instructions and allocations does the runtime spend on one request?
//!
//! Valgrind counts them, so they do not depend on what else the machine does, and a gain of one percent shows. The kernel's
//! instructions are not among them.

mod app;
mod callgrind;
mod cases;
mod profile;

use anyhow::{Context, Result, bail, ensure};
use cases::GROUPS;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, fs};

/// The counts of the last `--save`.
const SAVED: &str = "benches/counts.json";
/// By how much a count may exceed the saved one.
const GROWTH_MAX: f64 = 0.03;
/// If allocations shrink by this factor, they are no longer counted, and their check would pass whatever happens.
const IMPLAUSIBLE_GAIN: f64 = 5.0;

/// The cost of one request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Serialize, Deserialize)]
struct Count {
    instructions: f64,
    allocations: f64,
}

impl Count {
    fn minus(self, other: Self) -> Self {
        Self {
            instructions: self.instructions - other.instructions,
            allocations: self.allocations - other.allocations,
        }
    }

    /// Without the digits that are noise.
    fn rounded(self) -> Self {
        Self {
            instructions: (self.instructions / 100.0).round() * 100.0,
            allocations: (self.allocations * 10.0).round() / 10.0,
        }
    }

    fn has_outgrown(self, saved: Self) -> bool {
        let factor = 1.0 + GROWTH_MAX;
        self.instructions > saved.instructions * factor
            || self.allocations > saved.allocations * factor
    }
}

/// `counts [--check | --save] [NAME..]`, where a name is the beginning of the names of cases.
pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let (flags, names): (Vec<_>, Vec<_>) =
        arguments.iter().map(String::as_str).partition(|word| word.starts_with("--"));
    let is_wanted =
        |case: &str| names.is_empty() || names.iter().any(|name| case.starts_with(name));
    if let Some(unknown) = flags.iter().find(|flag| !["--check", "--save"].contains(flag)) {
        bail!("counts takes --check or --save, not {unknown}");
    }
    let text = fs::read_to_string(SAVED).with_context(|| format!("cannot read {SAVED}"))?;
    let mut saved: BTreeMap<String, Count> = serde_json::from_str(&text)?;

    println!("| request | instructions | saved | allocations | saved |\n|---|---|---|---|---|");
    let mut measured = 0;
    let mut grown = Vec::new();
    for group in GROUPS {
        let wanted = Vec::from_iter(group.cases.iter().filter(|case| is_wanted(case.name)));
        if wanted.is_empty() {
            continue;
        }

        let subject = (group.start)()?;
        for case in wanted {
            let count = case.count(&subject).with_context(|| case.name)?.rounded();
            let before = saved.insert(case.name.to_owned(), count).unwrap_or_default();
            println!(
                "| {} | {} | {} | {} | {} |",
                case.name,
                count.instructions,
                before.instructions,
                count.allocations,
                before.allocations
            );
            ensure!(
                count.allocations * IMPLAUSIBLE_GAIN >= before.allocations,
                "most allocations are gone; if the allocator has new entry points, add them to `ALLOCATING`"
            );
            measured += 1;
            if count.has_outgrown(before) {
                grown.push(case.name);
            }
        }
    }
    ensure!(measured > 0, "no request has such a name; {SAVED} lists them");

    if flags.contains(&"--save") {
        fs::write(SAVED, serde_json::to_string_pretty(&saved)? + "\n")?;
    } else if flags.contains(&"--check") && !grown.is_empty() {
        bail!(
            "these cost over {}% more than {SAVED} says: {}; find out why, and run `cargo xtask bench counts --save` if it is meant",
            GROWTH_MAX * 100.0,
            grown.join(", ")
        );
    }
    Ok(())
}

#[cfg(test)]
#[test]
fn either_count_may_grow_by_three_percent() {
    let saved = Count { instructions: 10_000.0, allocations: 100.0 };
    assert!(!Count { instructions: 10_290.0, allocations: 102.9 }.has_outgrown(saved));
    assert!(Count { instructions: 10_310.0, ..saved }.has_outgrown(saved));
    assert!(Count { allocations: 103.1, ..saved }.has_outgrown(saved));
}
