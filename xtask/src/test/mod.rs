//! `cargo xtask test`: every check that a change must pass, on one build of the workspace. [`long`] has the slow ones, and
//! [`changed`] chooses those that a change can affect.
//!
//! | step | stops |
//! |---|---|
//! | format, tidy | debates about style, drift of the structure |
//! | dependencies | a licence or source that is not allowed, a second version of a crate |
//! | lints, tests of the crates | footguns named in `clippy.toml`, and those that Ruff finds in Python; regressions, at the lowest level that can fail |
//! | doc tests | examples that do not compile |
//! | generated pages | a stale reference |
//! | the manual as a site | a page that does not render, a dead link |
//! | end to end, examples | a promise to a real client that does not hold |
//!
//! Tests with real processes spend half of their time waiting. So they start as soon as the binary is built, and the tests of
//! the crates are compiled meanwhile, on the processor time that is left over:
//!
//! ```text
//!   the binary, the end-to-end tests --+-- tests/it -------------------------------------------+
//!   tools, lints of other languages ---+-- tests/connectors -----------------------------------+
//!                                      +-- generated pages, clients, examples, the console ----+
//!                                      `-- compiling (low priority) -- tests of the crates ----+
//! ```
//!
//! Tests are counted across all steps; the last line is the sum.

mod builds;
mod changed;
mod crates;
mod end_to_end;
mod generators;
mod kubernetes;
mod lanes;
pub(crate) mod long;
mod platforms;
mod selection;
mod slow;
mod subjects;
mod suites;

use crate::{
    book,
    checked::{self, TestProgram},
    clients, components, console, deny, docs, examples,
    shell::{self, step},
    tally::Tally,
    tidy, tools,
    tree::Tree,
    workspace::Workspace,
};
use anyhow::{Result, bail};
use lanes::{counted, join};
use selection::{Check, Selection};
use std::{path::Path, sync::OnceLock, thread};

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let workspace = Workspace::load()?;
    let tree = Tree::of_repository()?;
    let check = |selection| check(&selection, &workspace, &tree);
    let tally = match arguments {
        [] => check(Selection::everything(&workspace))?,
        [flag] if flag == "--fast" => check(Selection::crates_only(&workspace))?,
        [flag] if flag == "--changed" => check_changes("HEAD", &workspace, &tree)?,
        [flag, base] if flag == "--changed" => check_changes(base, &workspace, &tree)?,
        [flag] if flag == "--long" => {
            let mut tally = check(Selection::everything(&workspace))?;
            tally.add(long::all()?);
            tally
        }
        [flag, parts @ ..] if flag == "--long" => long::named(parts)?,
        _ => bail!(
            "test takes --changed with an optional commit, --fast, or --long with the names of parts:\n\n{}",
            long::list()
        ),
    };
    tally.conclude()
}

fn check_changes(base: &str, workspace: &Workspace, tree: &Tree) -> Result<Tally> {
    let paths = changed::files_since(base)?;
    if paths.is_empty() {
        bail!(
            "nothing has changed since {base}; to check commits, name the one before them, such as `--changed HEAD~1`"
        );
    }
    shell::say(&format!("changed since {base}:"));
    let mut selection = Selection::default();
    for path in &paths {
        shell::say(&format!("    {}", path.display()));
        selection.add(changed::affected_by(path, workspace, tree));
    }

    let tally = check(&selection, workspace, tree)?;
    let left_out = selection.left_out(workspace, tree);
    if !left_out.is_empty() {
        shell::say("\nleft out, and checked by `cargo xtask test`:");
        shell::say(&format!("    {}", left_out.join("\n    ")));
    }
    Ok(tally)
}

fn check(selection: &Selection, workspace: &Workspace, tree: &Tree) -> Result<Tally> {
    check_sources(selection)?;
    let (mut tally, programs) = thread::scope(|scope| {
        let prepared = scope.spawn(|| prepare(selection, tree));
        let programs = if selection.needs_binary() {
            step("the binary and the end-to-end tests", checked::binary_and_tests)?
        } else {
            Vec::new()
        };
        anyhow::Ok((join(prepared)?, programs))
    })?;
    tally.add(run_tests(selection, workspace, &programs)?);
    Ok(tally)
}

/// The checks that take seconds. They come first, so that nobody waits for a build to hear of them.
fn check_sources(selection: &Selection) -> Result<()> {
    let format = || shell::run(&mut shell::cargo(&["fmt", "--all", "--check"]));
    let lint_python = || shell::run(&mut shell::command(&tools::ruff()?, &["check", "--no-cache"]));
    thread::scope(|scope| {
        let mut lanes = vec![
            scope.spawn(move || step("format", format)),
            scope.spawn(move || step("lints of Python", lint_python)),
        ];
        if selection.checks.contains(&Check::Dependencies) {
            lanes.push(scope.spawn(|| step(&Check::Dependencies.title(), deny::run)));
        }
        step("tidy", tidy::run)?;
        lanes.into_iter().try_for_each(join)
    })
}

/// Installs the tools, and runs the checks that need no binary.
fn prepare(selection: &Selection, tree: &Tree) -> Result<Tally> {
    let tools = selection.tools(tree);
    if !tools.is_empty() {
        step("tools", || tools::install(&tools))?;
    }

    let mut tally = Tally::default();
    for check in &selection.checks {
        let title = check.title();
        let uncounted = |()| Tally::default();
        tally.add(match *check {
            Check::Book => counted(&title, || book::run().map(uncounted)),
            Check::ConsolePage => counted(&title, || console::check().map(uncounted)),
            Check::Companion => counted(&title, components::check),
            Check::Client(language) => {
                counted(&format!("lints of {title}"), || clients::check(language).map(uncounted))
            }
            _ => continue,
        });
    }
    Ok(tally)
}

/// Runs all tests, also after some have failed.
fn run_tests(
    selection: &Selection,
    workspace: &Workspace,
    programs: &[TestProgram],
) -> Result<Tally> {
    let others_ended = OnceLock::new();
    thread::scope(|scope| {
        let mut lanes = Vec::new();
        if selection.needs_binary() {
            let binary = checked::pin_binary()?;
            let the_same = binary.clone();
            lanes.push(scope.spawn(move || end_to_end::run(selection, programs, &binary)));
            lanes.push(scope.spawn(move || Ok(use_binary(selection, &the_same))));
        }
        let of_crates = scope.spawn(|| crates::run(selection, workspace, &others_ended));
        // An error is returned only afterwards, or the tests of the crates would wait forever.
        let outcomes = Vec::from_iter(lanes.into_iter().map(join));
        others_ended.get_or_init(|| ());

        let mut tally = join(of_crates)?;
        for outcome in outcomes {
            tally.add(outcome?);
        }
        Ok(tally)
    })
}

/// The checks that run the binary and are no Rust tests. Some use fixed ports, so they run one after the other.
fn use_binary(selection: &Selection, binary: &Path) -> Tally {
    let mut tally = Tally::default();
    for check in &selection.checks {
        let title = check.title();
        tally.add(match *check {
            Check::GeneratedPages => {
                counted(&title, || docs::run(binary, true).map(|()| Tally::default()))
            }
            Check::Client(language) => counted(&title, || clients::test(language, binary)),
            Check::Examples => counted(&title, || run_examples(binary)),
            Check::Journeys => counted(&title, || journeys(binary)),
            _ => continue,
        });
    }
    tally
}

fn run_examples(binary: &Path) -> Result<Tally> {
    let mut tally = Tally::default();
    for folder in examples::folders(&[])? {
        if examples::needs_go(&folder) && !shell::exists("go") {
            tally.add(Tally::of_skipped(&folder.to_string_lossy(), "Go is not installed"));
        } else {
            examples::run_one(binary, &folder)?;
        }
    }
    Ok(tally)
}

fn journeys(binary: &Path) -> Result<Tally> {
    if !tools::has_browser() {
        return Ok(Tally::of_skipped("the console in a browser", "Chromium is not installed"));
    }
    console::journeys(binary)?;
    Ok(Tally::default())
}
