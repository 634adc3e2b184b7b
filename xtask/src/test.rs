//! `cargo xtask test`: every check that a change must pass, on one build of the workspace. `--long` adds the slow ones.
//!
//! | step | stops |
//! |---|---|
//! | format, tidy | debates about style, drift of the structure |
//! | dependencies | a licence or source that is not allowed, a second version of a crate |
//! | lints, tests of the crates | footguns named in `clippy.toml`, and those that Ruff finds in Python; regressions, at the lowest level that can fail |
//! | doc tests | examples that do not compile, dead links in the documentation |
//! | generated pages | a stale reference |
//! | end to end, examples | a promise to a real client that does not hold |
//! | long: crash recovery, many seeds | a store that forgets or lies; rare orders of events |
//! | long: release build, stable figures | a build that only works unoptimised; slow growth |
//! | long: alert rules | alerts of SLOs that differ from those of Prometheus |
//! | long: servers with several nodes | a connector that loses more in a failover than the server's usual client |
//!
//! Tests often wait and large crates compile on one core, so steps overlap. Tests that depend on real time have the
//! highest priority:
//!
//! ```text
//!   lints ------+-- tests of the crates, side by side --+-- end to end, examples --+-- the long steps
//!   downloads --+-- clients (low priority) -------------+                          |
//!                    `-- doc tests (lowest priority) ------------------------------+
//! ```
//!
//! Tests are counted across all steps; the last line is the sum.

use crate::{
    bench,
    checked::{self, TestProgram},
    console, deny, docs, examples,
    shell::{self, Tally, step},
    sim, tidy, tools,
};
use anyhow::{Result, anyhow, bail};
use std::{
    path::Path,
    process::Command,
    sync::atomic::{AtomicUsize, Ordering},
    thread::{self, Scope, ScopedJoinHandle},
};

/// The niceness of builds that run beside tests.
const LOW: i32 = 10;
/// The niceness of tests that only use processor time that is left over.
const LOWEST: i32 = 19;
/// How many test programs of the crates run at a time. Each has a thread for every core.
const SIDE_BY_SIDE: usize = 2;

/// How much is tested.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Size {
    /// The crates, without servers and SDKs.
    Fast,
    Usual,
    Long,
}

pub(crate) fn run(size: Size) -> Result<()> {
    step("format", || shell::run(&mut shell::cargo(&["fmt", "--all", "--check"])))?;
    step("tidy", tidy::run)?;
    step("dependencies", deny::run)?;
    step("lints of Python", || {
        shell::run(&mut shell::command(&tools::ruff()?, &["check", "--no-cache"]))
    })?;
    let tally = match size {
        Size::Fast => crates_only()?,
        Size::Usual | Size::Long => {
            let (programs, mut tally) = thread::scope(usual)?;
            if size == Size::Long {
                tally.add(long(&programs)?);
            }
            tally
        }
    };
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

fn usual<'s>(scope: &'s Scope<'s, '_>) -> Result<(Vec<TestProgram>, Tally)> {
    let downloads = scope.spawn(|| {
        step("tools", || tools::install().and_then(|()| console::browser()))?;
        step("the console's page", console::check)
    });
    let programs = step("lints", checked::test_programs)?;
    join(downloads)?;
    let builds = spawn_with_niceness(scope, LOW, || {
        step("clients", clients)?;
        Ok(spawn_with_niceness(scope, LOWEST, || step("doc tests", doc_tests)))
    });
    let mut tally = step("tests of the crates", || crate_tests(&programs))?;
    let doc_tests = join(builds)?;
    let binary = checked::binary()?;
    step("generated pages", || docs::run(&binary, true))?;
    tally.add(step("end to end", || end_to_end(&programs, &binary))?);
    step("examples", || examples::run(&binary, &[]))?;
    step("the console in a browser", || console::journeys(&binary))?;
    tally.add(join(doc_tests)?);
    Ok((programs, tally))
}

fn long(programs: &[TestProgram]) -> Result<Tally> {
    let mut tally =
        step("crash recovery", || shell::tally(&mut checked::recovery_program()?.command()))?;
    step("alert rules", alert_rules)?;
    step("stable figures", bench::check)?;
    let release = shell::release_binary()?;
    tally.add(step("end to end, on the release build", || end_to_end(programs, &release))?);
    for program in programs.iter().filter(|program| program.name == "connectors") {
        let mut command = with_binary(program, &release)?;
        command.args(["--ignored", "--test-threads=1", "operations::", "kafka::", "cassandra::"]);
        tally.add(step("servers with several nodes", || shell::tally(&mut command))?);
    }
    step("many seeds", || sim::run(&[]))?;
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
    let programs: Vec<_> = programs.iter().filter(|program| !program.is_end_to_end()).collect();
    let next = AtomicUsize::new(0);
    let work = || {
        let mut tally = Tally::default();
        while let Some(program) = programs.get(next.fetch_add(1, Ordering::Relaxed)) {
            tally.add(shell::tally_at_end(&mut program.command())?);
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

fn alert_rules() -> Result<()> {
    let program = tools::promtool()?;
    let promtool = |arguments| shell::run(&mut shell::command(&program, arguments));
    promtool(&["check", "rules", "deploy/prometheus/rules.yaml"])?;
    promtool(&["test", "rules", "tests/prometheus/burn.json", "tests/prometheus/restart.yaml"])
}

fn doc_tests() -> Result<Tally> {
    shell::tally_at_end(&mut checked::doc_tests()?)
}

/// Compiles the packages that have dependencies of their own.
fn clients() -> Result<()> {
    // The official Rust client needs nearly all crates in other forms than we do. Unoptimised they are there soon.
    let mut client = checked::cargo(&["build", "--package", "rust-sdk-app"])?;
    checked::without_warnings(client.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"))?;
    checked::without_warnings(&mut checked::cargo(&["check", "--package", "policy-benches"])?)
        .map(drop)
}

fn end_to_end(programs: &[TestProgram], binary: &Path) -> Result<Tally> {
    let mut tally = Tally::default();
    for program in programs.iter().filter(|program| program.is_end_to_end()) {
        tally.add(shell::tally(&mut with_binary(program, binary)?)?);
    }
    Ok(tally)
}

/// The command that runs end-to-end tests against `binary`.
fn with_binary(program: &TestProgram, binary: &Path) -> Result<Command> {
    // They wait for processes to start and for time to pass more than they calculate.
    let at_once = 2 * thread::available_parallelism()?.get();
    let mut command = program.command();
    command.env("RUST_TEST_THREADS", at_once.to_string()).env("OUTRIGGER_BIN", binary);
    command.env("RUST_SDK_APP", checked::folder()?.join("release/rust-sdk-app"));
    Ok(command)
}
