//! `cargo xtask test`: every check that a change must pass, cheapest first.
//!
//! | step | stops |
//! |---|---|
//! | format, tidy | debates about style, drift of the structure |
//! | lints and tests | footguns named in `clippy.toml`; regressions, at the lowest level that can fail; dead links in the documentation |
//! | release build, generated pages | stale reference, a build that only works unoptimised |
//! | crash recovery | a store that forgets, lies or comes back as something it never was |
//! | end to end | a promise to a real client that does not hold |
//! | examples, stable figures | broken promises, slow growth |
//!
//! Tests are counted across all steps; the last line is the sum.

use crate::{
    bench, checked, docs, examples,
    shell::{self, Tally, step},
    tidy, tools,
};
use anyhow::{Result, anyhow, bail};
use std::thread;

pub(crate) fn run(fast: bool) -> Result<()> {
    step("format", || shell::run(&mut shell::cargo(&["fmt", "--all", "--check"])))?;
    step("tidy", tidy::run)?;
    if !fast {
        step("system packages", tools::system_packages)?;
    }
    // Downloads mostly wait for the network, so they run beside the first compilation.
    let mut tally = thread::scope(|scope| {
        let downloads = (!fast).then(|| scope.spawn(tools::download));
        let tested = step("lints and tests", lints_and_tests);
        if let Some(downloads) = downloads {
            step("tools", || downloads.join().map_err(|_| anyhow!("the downloads panicked"))?)?;
        }
        tested
    })?;
    if !fast {
        // With the benchmarks, which then compile while the binary's own crate keeps only one core busy.
        step("release build", bench::build)?;
        step("generated pages", || docs::run(true))?;
        tally.add(step("crash recovery", recovery_tests)?);
        tally.add(step("end to end", end_to_end)?);
        step("examples", || examples::run(&[]))?;
        step("stable figures", bench::check)?;
    }
    shell::say(&format!("\n{} passed, {} failed", tally.passed, tally.failed));
    if tally.failed > 0 {
        bail!("{} tests failed", tally.failed);
    }
    Ok(())
}

/// The end-to-end tests run against the release build, so they come later than the rest.
fn lints_and_tests() -> Result<Tally> {
    shell::tally(&mut checked::test(&["--exclude", "outrigger-tests"])?)
}

/// Crashes at every step, every fault, every flipped byte; and every planted bug must be found by them. Optimised, because
/// it is half a million recoveries.
fn recovery_tests() -> Result<Tally> {
    let planted = ["--test", "recovery", "--features", "outrigger-engine-local/planted"];
    shell::tally(&mut checked::test_released(&planted)?)
}

fn end_to_end() -> Result<Tally> {
    // The official Rust client needs nearly all crates in other forms than we do. Unoptimised they are there soon.
    let mut client = checked::cargo(&["build", "--package", "rust-sdk-app"])?;
    shell::run(client.env("CARGO_PROFILE_RELEASE_OPT_LEVEL", "0"))?;
    // What policies are compared with needs crates that nothing else does, so it is only checked.
    shell::run(&mut checked::cargo(&["check", "--package", "policy-benches"])?)?;
    let release = shell::target()?.join("release");
    let mut tests = checked::test(&["--test", "it", "--test", "events", "--test", "connectors"])?;
    // They wait for processes to start and for time to pass more than they calculate.
    let at_once = 2 * thread::available_parallelism()?.get();
    tests.env("RUST_TEST_THREADS", at_once.to_string());
    tests.env("OUTRIGGER_BIN", release.join("outrigger"));
    shell::tally(tests.env("RUST_SDK_APP", release.join("rust-sdk-app")))
}
