//! `cargo xtask test`: every check that a change must pass.
//!
//! | step | stops |
//! |---|---|
//! | format, tidy | debates about style, drift of the structure |
//! | dependencies | a licence or source that is not allowed, a second version of a crate |
//! | lints, tests of the crates | footguns named in `clippy.toml`; regressions, at the lowest level that can fail |
//! | doc tests | examples that do not compile, dead links in the documentation |
//! | crash recovery | a store that forgets, lies or comes back as something it never was |
//! | release build, generated pages | stale reference, a build that only works unoptimised |
//! | end to end | a promise to a real client that does not hold |
//! | examples, stable figures | broken promises, slow growth |
//!
//! Tests often wait and large crates compile on one core, so steps overlap. Tests that depend on real time have the
//! highest priority, and steps whose result no other step needs have the lowest:
//!
//! ```text
//!   lints ------+-- tests of the crates -----------+-- end to end, examples --+-- stable figures
//!   downloads --+-- builds (low priority) ---------+                          |
//!                    `-- crash recovery, doc tests (lowest priority) ---------+
//! ```
//!
//! Tests are counted across all steps; the last line is the sum.

use crate::{
    bench,
    checked::{self, TestProgram},
    deny, docs, examples,
    shell::{self, Tally, step},
    tidy, tools,
};
use anyhow::{Result, anyhow, bail};
use std::thread::{self, Scope, ScopedJoinHandle};

/// The niceness of builds that run beside tests.
const LOW: i32 = 10;
/// The niceness of tests that only use processor time that is left over.
const LOWEST: i32 = 19;

pub(crate) fn run(fast: bool) -> Result<()> {
    step("format", || shell::run(&mut shell::cargo(&["fmt", "--all", "--check"])))?;
    step("tidy", tidy::run)?;
    step("dependencies", deny::run)?;
    let tally = thread::scope(|scope| if fast { crates_only() } else { everything(scope) })?;
    shell::say(&format!("\n{} passed, {} failed", tally.passed, tally.failed));
    if tally.failed > 0 {
        bail!("{} tests failed", tally.failed);
    }
    Ok(())
}

fn crates_only() -> Result<Tally> {
    let programs = step("lints", checked::test_programs)?;
    let mut tally = step("tests of the crates", || crate_tests(&programs))?;
    tally.add(step("doc tests", doc_tests)?);
    Ok(tally)
}

fn everything<'s>(scope: &'s Scope<'s, '_>) -> Result<Tally> {
    let downloads = scope.spawn(|| step("tools", tools::install));
    let programs = step("lints", checked::test_programs)?;
    join(downloads)?;
    let builds = spawn_with_niceness(scope, LOW, || {
        let recovery = step("crash recovery build", checked::recovery_program)?;
        let leftover = spawn_with_niceness(scope, LOWEST, move || {
            let mut tally = step("crash recovery", || shell::tally(&mut recovery.command()))?;
            tally.add(step("doc tests", doc_tests)?);
            Ok(tally)
        });
        step("release build", bench::build_for_check)?;
        step("clients", clients)?;
        Ok(leftover)
    });
    let mut tally = step("tests of the crates", || crate_tests(&programs))?;
    let leftover = join(builds)?;
    step("generated pages", || docs::run(true))?;
    tally.add(step("end to end", || end_to_end(&programs))?);
    step("examples", || examples::run(&[]))?;
    tally.add(join(leftover)?);
    step("stable figures", bench::check)?;
    Ok(tally)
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
    let mut tally = Tally::default();
    for program in programs.iter().filter(|program| !program.is_end_to_end()) {
        tally.add(shell::tally(&mut program.command())?);
    }
    Ok(tally)
}

fn doc_tests() -> Result<Tally> {
    shell::tally(&mut checked::doc_tests()?)
}

/// Compiles the packages that have dependencies of their own.
fn clients() -> Result<()> {
    // The official Rust client needs nearly all crates in other forms than we do. Unoptimised they are there soon.
    let mut client = checked::cargo(&["build", "--package", "rust-sdk-app"])?;
    shell::run(client.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"))?;
    shell::run(&mut checked::cargo(&["check", "--package", "policy-benches"])?)
}

fn end_to_end(programs: &[TestProgram]) -> Result<Tally> {
    // They wait for processes to start and for time to pass more than they calculate.
    let at_once = 2 * thread::available_parallelism()?.get();
    let mut tally = Tally::default();
    for program in programs.iter().filter(|program| program.is_end_to_end()) {
        let mut command = program.command();
        command.env("RUST_TEST_THREADS", at_once.to_string());
        command.env("OUTRIGGER_BIN", shell::target()?.join("release/outrigger"));
        command.env("RUST_SDK_APP", checked::folder()?.join("release/rust-sdk-app"));
        tally.add(shell::tally(&mut command)?);
    }
    Ok(tally)
}
