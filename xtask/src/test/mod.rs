//! `cargo xtask test`: every check that a change must pass, on one build of the workspace. [`long`] has the slow ones.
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
//! Tests often wait and large crates compile on one core, so steps overlap. Tests that depend on real time have the
//! highest priority:
//!
//! ```text
//!   lints ------+-- tests of the crates, side by side --+-- end to end, examples --+
//!   downloads --+-- the Rust client (low priority) -----+                          |
//!                    `-- doc tests (lowest priority) ------------------------------+
//! ```
//!
//! Tests are counted across all steps; the last line is the sum.

mod generators;
mod kubernetes;
pub(crate) mod long;
mod platforms;
mod slow;
pub(crate) mod tally;

use crate::{
    book,
    checked::{self, TestProgram},
    clients, components, console, deny, docs, examples,
    shell::{self, step},
    tidy, tools,
};
use anyhow::{Result, anyhow, bail};
use std::{
    path::Path,
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    thread::{self, Scope, ScopedJoinHandle},
};
use tally::Tally;

/// The niceness of builds that run beside tests.
const LOW: i32 = 10;
/// The niceness of tests that only use processor time that is left over.
const LOWEST: i32 = 19;
/// How many test programs of the crates run at a time. Each has a thread for every core.
const SIDE_BY_SIDE: usize = 2;

const RUST_CLIENT: &str = "rust-sdk-app";

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let tally = match arguments {
        [] => usual()?,
        [flag] if flag == "--fast" => crates_only()?,
        [flag] if flag == "--long" => {
            let mut tally = usual()?;
            tally.add(long::all()?);
            tally
        }
        [flag, parts @ ..] if flag == "--long" => long::named(parts)?,
        _ => bail!("test takes --fast, or --long with the names of parts:\n\n{}", long::list()),
    };
    tally.conclude()
}

/// The checks that need no compiler.
fn check_sources() -> Result<()> {
    step("format", || shell::run(&mut shell::cargo(&["fmt", "--all", "--check"])))?;
    step("tidy", tidy::run)?;
    step("dependencies", deny::run)?;
    step("lints of Python", || {
        shell::run(&mut shell::command(&tools::ruff()?, &["check", "--no-cache"]))
    })
}

/// The crates, without servers and SDKs.
fn crates_only() -> Result<Tally> {
    check_sources()?;
    let programs = step("lints", checked::test_programs)?;
    let mut tally = step("tests of the crates", || crate_tests(&programs))?;
    tally.add(step("doc tests", doc_tests)?);
    Ok(tally)
}

fn usual() -> Result<Tally> {
    check_sources()?;
    thread::scope(|scope| {
        let downloads = scope.spawn(|| {
            step("tools", || {
                tools::install()?;
                tools::debian_if_root(console::browser_packages())
            })?;
            step("the manual as a site", book::run)?;
            step("the console's page", console::check)?;
            step("lints of the client libraries", clients::check)
        });
        let programs = step("lints", checked::test_programs)?;
        join(downloads)?;
        let builds = spawn_with_niceness(scope, LOW, || {
            step("the Rust client", rust_client)?;
            Ok(spawn_with_niceness(scope, LOWEST, || step("doc tests", doc_tests)))
        });
        let mut tally = step("tests of the crates", || crate_tests(&programs))?;
        let doc_tests = join(builds)?;
        let binary = checked::program("outrigger")?;
        step("generated pages", || docs::run(&binary, true))?;
        tally.add(step("end to end", || end_to_end(&programs, &binary))?);
        tally.add(step("the client libraries", || clients::test(&binary))?);
        tally.add(step("the companion's protocol", components::check)?);
        tally.add(step("examples", || run_examples(&binary))?);
        tally.add(step("the console in a browser", || journeys(&binary))?);
        tally.add(join(doc_tests)?);
        Ok(tally)
    })
}

/// Runs `work` on a thread whose programs have this niceness. On Linux it belongs to the thread; elsewhere it would
/// apply to all steps, so it is not set.
fn spawn_with_niceness<'s, T: Send + 's>(
    scope: &'s Scope<'s, '_>,
    niceness: i32,
    work: impl FnOnce() -> Result<T> + Send + 's,
) -> ScopedJoinHandle<'s, Result<T>> {
    scope.spawn(move || {
        if cfg!(target_os = "linux") {
            let current = rustix::process::getpriority_process(None)?;
            rustix::process::setpriority_process(None, niceness.max(current))?;
        }
        work()
    })
}

fn join<T>(thread: ScopedJoinHandle<'_, Result<T>>) -> Result<T> {
    thread.join().map_err(|_| anyhow!("a step panicked"))?
}

fn crate_tests(programs: &[TestProgram]) -> Result<Tally> {
    let programs: Vec<_> = programs.iter().filter(|program| !program.is_end_to_end()).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let mut tally = Tally::default();
        while let Some(program) = programs.get(next.fetch_add(1, Ordering::Relaxed)) {
            tally.add(tally::run(slow::leave_out(program, &mut program.command()))?);
        }
        Ok(tally)
    };
    thread::scope(|scope| {
        let mut tally = Tally::default();
        for worker in [(); SIDE_BY_SIDE].map(|()| scope.spawn(work)) {
            tally.add(join(worker)?);
        }
        Ok(tally)
    })
}

fn doc_tests() -> Result<Tally> {
    tally::run(&mut checked::doc_tests())
}

/// Compiles the app on the official Rust client. It is built apart, because it needs other features of our dependencies.
fn rust_client() -> Result<()> {
    checked::without_warnings(&mut checked::cargo(&["build", "--package", RUST_CLIENT])).map(drop)
}

fn end_to_end(programs: &[TestProgram], binary: &Path) -> Result<Tally> {
    let mut tally = Tally::default();
    for program in
        programs.iter().filter(|program| program.is_end_to_end() && !program.needs_pods())
    {
        tally.add(tally::run(slow::leave_out(program, &mut with_binary(program, binary)?))?);
    }
    Ok(tally)
}

/// The command that runs end-to-end tests against `binary`.
fn with_binary(program: &TestProgram, binary: &Path) -> Result<Command> {
    // They wait for processes to start and for time to pass more than they calculate.
    let at_once = 2 * thread::available_parallelism()?.get();
    let mut command = program.command();
    command.env("RUST_TEST_THREADS", at_once.to_string()).env("OUTRIGGER_BIN", binary);
    command.env("RUST_SDK_APP", checked::program(RUST_CLIENT)?);
    Ok(command)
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
    if !console::has_browser() {
        return Ok(Tally::of_skipped("the console in a browser", "Chromium is not installed"));
    }
    console::journeys(binary)?;
    Ok(Tally::default())
}
