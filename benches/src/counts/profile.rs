//! Reads the totals from a profile in [Callgrind's format](https://valgrind.org/docs/manual/cl-format.html), with uncompressed names.

use anyhow::{Context, Result, ensure};

/// The entry points of the binary's allocator begin with these.
const ALLOCATING: [&str; 5] = ["mi_malloc", "mi_zalloc", "mi_realloc", "mi_wmalloc", "mi_wzalloc"];

/// The module that keeps a fixed number of spans a second. The slower the machine, the more of them fall to each request, so its
/// allocations are left out. Its instructions count.
const SAMPLING: &str = "outrigger_insight::recorder::";

/// What a process has done between two dumps.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Totals {
    pub(super) instructions: u64,
    pub(super) allocations: u64,
}

pub(super) fn totals(profile: &str) -> Result<Totals> {
    let mut instructions = None;
    let mut allocations = 0;
    let mut caller = "";
    let mut callee = "";
    for line in profile.lines() {
        if let Some(name) = line.strip_prefix("fn=") {
            caller = name;
        } else if let Some(name) = line.strip_prefix("cfn=") {
            callee = name;
        } else if let Some(calls) = line.strip_prefix("calls=") {
            if allocates(callee) && !is_of_allocator(caller) && !caller.contains(SAMPLING) {
                allocations += first_number(calls)?;
            }
        } else if let Some(total) = line.strip_prefix("totals:") {
            instructions = Some(first_number(total)?);
        }
    }

    ensure!(allocations > 0, "the profile names no allocation; the binary must keep its symbols");
    Ok(Totals { instructions: instructions.context("the profile has no totals")?, allocations })
}

fn allocates(function: &str) -> bool {
    ALLOCATING.iter().any(|prefix| function.starts_with(prefix))
}

fn is_of_allocator(function: &str) -> bool {
    function.trim_start_matches('_').starts_with("mi_")
}

fn first_number(text: &str) -> Result<u64> {
    Ok(text.split_whitespace().next().unwrap_or_default().parse()?)
}

#[cfg(test)]
#[test]
fn an_allocation_counts_once_where_the_allocator_is_entered() {
    let profile = "fn=serve\n0 5\ncfn=mi_malloc_aligned\ncalls=7 0\n0 90\ncfn=mi_free\ncalls=7 0\n0 30\n\
                   cfn=mi_wmalloc_small\ncalls=3 0\n0 9\n\
                   fn=outrigger_insight::recorder::span\ncfn=mi_malloc\ncalls=4 0\n0 12\n\
                   fn=mi_malloc_aligned\ncfn=mi_malloc_generic\ncalls=2 0\n0 40\n\ntotals: 125\n";
    assert_eq!(totals(profile).unwrap(), Totals { instructions: 125, allocations: 10 });
    assert!(totals("fn=0x1234\n0 5\ntotals: 5\n").is_err());
}
