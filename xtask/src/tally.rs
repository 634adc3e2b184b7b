//! Runs a test program and counts its results.
//!
//! A test that this machine or user cannot run prints [`SKIP_MARK`] and the reason. It counts as skipped, and is listed at the end.
//! So is the output of each failure, because steps run side by side, and CI may keep only the end of a log.

use crate::shell;
use anyhow::{Context, Result, bail};
use std::{collections::BTreeMap, process::Command};

/// The same words as in `tests/harness/skip.rs`.
const SKIP_MARK: &str = "cannot run here: ";
/// How many of its last lines are repeated for each failure.
const REPEATED_LINES: usize = 80;

/// The results of some tests.
#[derive(Debug, Default, PartialEq, Eq)]
pub(crate) struct Tally {
    passed: usize,
    failed: usize,
    /// The steps and test programs in which something has failed.
    failed_in: Vec<Failure>,
    /// For each reason, the tests and steps that did not run.
    skipped: BTreeMap<String, Vec<String>>,
}

#[derive(Debug, PartialEq, Eq)]
struct Failure {
    step: String,
    output: String,
}

impl Failure {
    fn new(step: &str, output: &str) -> Self {
        let lines = Vec::from_iter(output.trim().lines());
        let last = &lines[lines.len().saturating_sub(REPEATED_LINES)..];
        Self { step: step.to_owned(), output: last.join("\n") }
    }
}

impl Tally {
    /// The tally of a check that is no test program, and has passed.
    pub(crate) fn of_passed() -> Self {
        Self { passed: 1, ..Self::default() }
    }

    /// The tally of a step that has failed with this `output`.
    pub(crate) fn of_failed(step: &str, output: &str) -> Self {
        Self { failed: 1, failed_in: vec![Failure::new(step, output)], ..Self::default() }
    }

    /// The tally of a step that did not run.
    pub(crate) fn of_skipped(step: &str, reason: &str) -> Self {
        let mut tally = Self::default();
        tally.skip(step, reason);
        tally
    }

    pub(crate) fn add(&mut self, other: Self) {
        self.passed += other.passed;
        self.failed += other.failed;
        self.failed_in.extend(other.failed_in);
        for (reason, names) in other.skipped {
            self.skipped.entry(reason).or_default().extend(names);
        }
    }

    fn skipped_count(&self) -> usize {
        self.skipped.values().map(Vec::len).sum()
    }

    /// Prints what was skipped, the failures and the sum. Fails if a test has.
    pub(crate) fn conclude(self) -> Result<()> {
        for (reason, names) in &self.skipped {
            shell::say(&format!("\nskipped, because {reason}:\n    {}", names.join("\n    ")));
        }
        for Failure { step, output } in &self.failed_in {
            shell::say(&format!("\nfailed: {step}\n{output}"));
        }

        let skipped = self.skipped_count();
        shell::say(&format!("\n{} passed, {} failed, {skipped} skipped", self.passed, self.failed));
        if self.failed > 0 {
            let steps = Vec::from_iter(self.failed_in.iter().map(|failure| failure.step.as_str()));
            bail!("{} tests failed, in: {}", self.failed, steps.join(", "));
        }
        Ok(())
    }

    fn skip(&mut self, name: &str, reason: &str) {
        self.skipped.entry(reason.to_owned()).or_default().push(name.to_owned());
    }
}

/// Runs a test command. Others may run beside it, so its output is shown in one piece when it has ended. Skips are seen only
/// with the option `--show-output`. A failing test is counted; a command that fails in another way (it did not compile, it crashed) is an error.
pub(crate) fn run(command: &mut Command) -> Result<Tally> {
    run_as(&shell::shown(command), command)
}

/// The same for a command whose line is too long to be shown.
pub(crate) fn run_as(title: &str, command: &mut Command) -> Result<Tally> {
    shell::say(&format!("    running: {title}"));
    let output = command.output().with_context(|| format!("cannot run {title}"))?;
    let mut report = Report::read(&String::from_utf8_lossy(&output.stdout), !shell::is_root());
    let errors = String::from_utf8_lossy(&output.stderr);
    shell::say(&format!("    ended: {title}\n{errors}{}", report.shown.trim()));
    if !output.status.success() && !report.has_failures {
        bail!("`{title}` failed with {} before its tests ran to their end", output.status);
    }
    if report.tally.failed > 0 {
        report.tally.failed_in.push(Failure::new(title, &report.shown));
    }
    Ok(report.tally)
}

/// Runs a suite of another language, which counts as one test.
pub(crate) fn run_suite(title: &str, command: &mut Command) -> Result<Tally> {
    shell::say(&format!("    running: {title}"));
    let ended = command.output().with_context(|| format!("cannot run {title}"))?;
    let output = String::from_utf8_lossy(&[ended.stderr, ended.stdout].concat()).into_owned();
    shell::say(&format!("    ended: {title}\n{}", output.trim()));
    Ok(if ended.status.success() { Tally::of_passed() } else { Tally::of_failed(title, &output) })
}

/// What the standard test harness has printed.
#[derive(Default)]
struct Report {
    tally: Tally,
    /// Whether the harness has counted a failure, even one that is excused.
    has_failures: bool,
    /// The text without the output of tests that passed.
    shown: String,
}

/// The part of the harness's output that a line belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Section {
    Progress,
    Successes,
    Failures,
}

impl Report {
    /// Reads `text`. A failure with the mark counts as a skip only if `excuses_failures`: root installs every tool, so for
    /// root a missing one is a fault.
    fn read(text: &str, excuses_failures: bool) -> Self {
        let mut report = Self::default();
        let mut section = Section::Progress;
        // The test whose output is being read, until it has been found to be skipped.
        let mut test = None;
        let mut skipped_successes = 0;
        let mut skipped_failures = 0;
        for line in text.lines() {
            if line == "successes:" {
                section = Section::Successes;
            } else if line == "failures:" {
                section = Section::Failures;
            } else if let Some(result) = line.strip_prefix("test result: ") {
                section = Section::Progress;
                let failed = count(result, "failed");
                report.has_failures |= failed > 0;
                report.tally.passed += count(result, "passed");
                report.tally.failed += failed;
            } else if let Some(name) = test_name(line) {
                test = Some(name);
            } else if let Some((_, reason)) = line.split_once(SKIP_MARK)
                && (section == Section::Successes || excuses_failures)
                && let Some(name) = test.take()
            {
                report.tally.skip(name, reason);
                match section {
                    Section::Failures => skipped_failures += 1,
                    Section::Progress | Section::Successes => skipped_successes += 1,
                }
            }
            if section != Section::Successes {
                report.shown.push_str(line);
                report.shown.push('\n');
            }
        }

        report.tally.passed = report.tally.passed.saturating_sub(skipped_successes);
        report.tally.failed = report.tally.failed.saturating_sub(skipped_failures);
        report
    }
}

/// The name in a line such as `---- locks::fair stdout ----`.
fn test_name(line: &str) -> Option<&str> {
    line.strip_prefix("---- ")?.strip_suffix(" stdout ----")
}

/// The number before `word` in a result such as `ok. 3 passed; 0 failed`.
fn count(result: &str, word: &str) -> usize {
    let words: Vec<&str> = result.split([' ', ';']).collect();
    let pair = words.windows(2).find(|pair| pair[1] == word);
    pair.and_then(|pair| pair[0].parse().ok()).unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::{Report, SKIP_MARK};

    fn output() -> String {
        format!(
            "running 5 tests\n...FF\nsuccesses:\n\n\
             ---- chatty stdout ----\nsome figures\n\n\
             ---- network stdout ----\n{SKIP_MARK}it needs root\n{SKIP_MARK}it needs root\n\n\
             successes:\n    chatty\n    network\n    quiet\n\nfailures:\n\n\
             ---- redis stdout ----\nError: {SKIP_MARK}Redis is not installed\n\n\
             ---- broken stdout ----\nassertion failed\n\nfailures:\n    redis\n    broken\n\n\
             test result: FAILED. 3 passed; 2 failed; 1 ignored; finished in 0.1s\n"
        )
    }

    #[test]
    fn a_test_that_cannot_run_counts_as_skipped() {
        let Report { tally, shown, .. } = Report::read(&output(), true);
        assert_eq!((tally.passed, tally.failed), (2, 1));
        assert_eq!(tally.skipped["it needs root"], ["network"]);
        assert_eq!(tally.skipped["Redis is not installed"], ["redis"]);
        assert!(shown.contains("assertion failed") && !shown.contains("some figures"), "{shown}");
    }

    #[test]
    fn for_root_a_missing_tool_is_a_failure() {
        let tally = Report::read(&output(), false).tally;
        assert_eq!((tally.passed, tally.failed, tally.skipped.len()), (2, 2, 1));
    }

    #[test]
    fn the_results_of_several_programs_add_up() {
        let text = "test result: ok. 12 passed; 0 failed\n12 passed elsewhere\ntest result: ok. 3 passed; 0 failed\n";
        assert_eq!(Report::read(text, false).tally.passed, 15);
    }
}
