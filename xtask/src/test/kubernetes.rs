//! The part `kubernetes` of the long tests: the test program of that name, on a new [test cluster](crate::cluster).

use super::builds::release_and_tests;
use crate::{
    checked::{self, TestProgram},
    cluster, components, shell,
    tally::{self, Tally},
    tools,
};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Release 0.3, whose chart is in `tests/released/chart`.
const RELEASE: &str = "3248fd74";
/// Filters for the tests that stop nothing which others use, and report no figures.
const CONCURRENT: [&str; 7] = [
    "chart::a_scheduled_backup",
    "chart::one_installation",
    "companion::",
    "identity::",
    "injection::",
    "manual::",
    "moving::",
];

pub(super) fn run() -> Result<Tally> {
    if !cfg!(target_os = "linux") || !shell::is_root() {
        return Ok(Tally::of_skipped("kubernetes", "the test cluster needs Linux and root"));
    }

    let (binary, programs) = release_and_tests()?;
    let program = programs.iter().find(|program| program.needs_pods());
    let program = program.context("no test program `kubernetes`")?;
    let released = released_binary()?;
    let folder = binary.parent().context("the binary has no folder")?;
    components::run(&[folder.display().to_string()])?;
    tools::systems::mosquitto()?;
    cluster::up()?;
    let tally = deploy_and_test(program, &binary, &released);
    cluster::down()?;
    tally
}

fn deploy_and_test(program: &TestProgram, binary: &Path, released: &Path) -> Result<Tally> {
    cluster::load_image("outrigger:released", released)?;
    cluster::load_image("pod-app:test", &checked::program("pod-app")?)?;
    cluster::deploy(binary)?;

    let run = |arguments: &[&str]| {
        let mut command = program.with_options(cluster::command(&program.path)?);
        tally::run(command.args(arguments).env("OUTRIGGER_BIN", binary))
    };
    let concurrent = [&["--test-threads=3"], &CONCURRENT[..]].concat();
    let mut sum = shell::step("concurrent tests", || run(&concurrent))?;
    // A process for each shows its figures, its time and a failure at once.
    for name in exclusive_tests(program)? {
        sum.add(shell::step(&name, || run(&["--nocapture", "--exact", &name]))?);
    }
    Ok(sum)
}

/// The names of the tests that need the cluster for themselves.
fn exclusive_tests(program: &TestProgram) -> Result<Vec<String>> {
    let mut names = program.tests()?;
    names.retain(|name| !CONCURRENT.iter().any(|filter| name.contains(filter)));
    ensure!(!names.is_empty(), "the program lists no test");
    Ok(names)
}

/// The binary that `OUTRIGGER_OLD_BIN` names, or else the release, built from the repository's history.
fn released_binary() -> Result<PathBuf> {
    if let Some(named) = std::env::var_os("OUTRIGGER_OLD_BIN") {
        return Ok(fs::canonicalize(named)?);
    }
    let folder = shell::target()?.join(format!("release-{RELEASE}"));
    let archive = folder.join("source.tar");
    fs::create_dir_all(&folder)?;
    shell::run(shell::command("git", &["archive", RELEASE, "--output"]).arg(&archive))
        .context("without the history, set OUTRIGGER_OLD_BIN to the released binary")?;
    shell::run(shell::command("tar", &["-xf"]).arg(&archive).arg("-C").arg(&folder))?;
    let mut build = shell::cargo(&["build", "--locked", "--target-dir", "target"]);
    // That release has no profile `quick`.
    build.envs([("CARGO_PROFILE_DEV_DEBUG", "false"), ("CARGO_INCREMENTAL", "0")]);
    shell::run(build.current_dir(&folder))?;
    Ok(folder.join("target/debug/outrigger"))
}
