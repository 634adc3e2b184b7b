//! Runs the chosen end-to-end tests against the binary.

use super::{
    lanes::{counted, join},
    selection::Selection,
    slow, suites,
};
use crate::{
    checked::{self, TestProgram},
    shell,
    tally::{self, Tally},
};
use anyhow::Result;
use std::{path::Path, process::Command, thread};

/// How many of these tests run at a time for each core, in all programs together. They wait for processes to start and for time
/// to pass more than they calculate.
const TESTS_PER_CORE: usize = 3;

pub(super) fn run(selection: &Selection, programs: &[TestProgram], binary: &Path) -> Result<Tally> {
    let mut chosen = Vec::new();
    for program in programs {
        let tests = chosen_tests(selection, program)?;
        if !tests.is_empty() {
            chosen.push((program, tests));
        }
    }

    let at_once = tests_at_once()?.div_ceil(chosen.len().max(1));
    let run_one = |program: &TestProgram, tests: &[String]| {
        let mut command = with_binary(program, binary)?;
        command.env("RUST_TEST_THREADS", at_once.to_string());
        if !selection.has_suite(suites::PAGE_SAMPLES) {
            let pages = selection.pages.iter().map(|page| page.to_string_lossy());
            command.env("OUTRIGGER_PAGES", Vec::from_iter(pages).join(" "));
        }
        let title = format!("tests/{}", program.name);
        Ok(counted(&title, || tally::run_as(&title, command.arg("--exact").args(tests))))
    };

    thread::scope(|scope| {
        let lanes = chosen.iter().map(|(program, tests)| scope.spawn(|| run_one(program, tests)));
        let mut tally = Tally::default();
        for lane in Vec::from_iter(lanes) {
            tally.add(join(lane)?);
        }
        Ok(tally)
    })
}

/// The tests of `program` that `selection` has, without the slow ones.
fn chosen_tests(selection: &Selection, program: &TestProgram) -> Result<Vec<String>> {
    let mut tests = program.tests()?;
    let full_name = |test: &str| format!("{}::{test}", program.name);
    slow::ensure_all_exist(program, &tests)?;
    tests.retain(|test| selection.has_test(&full_name(test)));
    // A slow test runs only if it is chosen by its own name, as the test of a page is after a change of that page.
    let is_left_out = |test: &String| {
        slow::of(program).any(|slow| slow == test) && !selection.suites.contains(&full_name(test))
    };
    for test in tests.extract_if(.., |test| is_left_out(test)) {
        shell::say(&format!("    left to --long: {}", full_name(&test)));
    }
    Ok(tests)
}

/// The command that runs end-to-end tests against `binary`.
pub(super) fn with_binary(program: &TestProgram, binary: &Path) -> Result<Command> {
    let mut command = program.command();
    command.env("RUST_TEST_THREADS", tests_at_once()?.to_string()).env("OUTRIGGER_BIN", binary);
    command.env("RUST_SDK_APP", checked::program(checked::RUST_CLIENT)?);
    Ok(command)
}

fn tests_at_once() -> Result<usize> {
    Ok(TESTS_PER_CORE * thread::available_parallelism()?.get())
}
