//! `cargo xtask components`: builds `outrigger-components`, the companion program in Go. Its checks are here too.

use crate::{go::Build, shell, tally::Tally};
use anyhow::{Context, Result, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
    process::Command,
};

const MODULE: &str = "components";
pub(crate) const PROGRAM: &str = "outrigger-components";
/// The file with the licences of the modules in the program.
pub(crate) const LICENCES: &str = "outrigger-components.licences.txt";
const PROFILES: [&str; 3] = ["debug", "quick", "release"];

/// Puts the program into `folders`, or else where cargo puts the binary.
pub(crate) fn run(folders: &[String]) -> Result<()> {
    let built = build()?;
    let target = shell::target()?;
    let folders: Vec<PathBuf> = match folders {
        [] => PROFILES.iter().map(|profile| target.join(profile)).collect(),
        named => named.iter().map(PathBuf::from).collect(),
    };
    for folder in folders {
        fs::create_dir_all(&folder)?;
        let program = folder.join(PROGRAM);
        // A program that is running can be replaced, but not written to.
        let staged = program.with_extension("new");
        fs::copy(built.join(PROGRAM), &staged)?;
        fs::rename(staged, &program)?;
        fs::write(folder.join(LICENCES), fs::read(built.join(LICENCES))?)?;
        shell::say(&format!("    wrote {}", program.display()));
    }
    Ok(())
}

/// Whether `folder` has the program and its licences.
pub(crate) fn is_in(folder: &Path) -> bool {
    [PROGRAM, LICENCES].iter().all(|file| folder.join(file).is_file())
}

/// A Go command in the companion's module.
pub(crate) fn go(build: Build, arguments: &[&str]) -> Command {
    let mut command = shell::command("go", arguments);
    build.apply(&mut command).current_dir(MODULE);
    command
}

/// Builds [`PROGRAM`] and [`LICENCES`], and returns their folder.
pub(crate) fn build() -> Result<PathBuf> {
    ensure!(
        shell::exists("go"),
        "{PROGRAM} needs Go 1.27 or later; see https://go.dev/doc/install"
    );
    let folder = std::path::absolute(shell::target()?.join(MODULE))?;
    check_catalog()?;
    compile(".", &folder.join(PROGRAM))?;
    fs::write(
        folder.join(LICENCES),
        shell::output(&mut go(Build::Optimised, &["run", "./licences"]))?,
    )?;
    Ok(folder)
}

/// Builds the program and the one that it is measured against, and names them to the benchmarks.
pub(crate) fn prepare_benchmark(benchmarks: &mut Command) -> Result<()> {
    crate::tools::systems::mariadb()?;
    let folder = build()?;
    benchmarks.env("OUTRIGGER_COMPONENTS_PROGRAM", folder.join(PROGRAM));
    compile("./direct", &folder.join("direct"))
}

fn compile(package: &str, program: &Path) -> Result<()> {
    shell::run(go(Build::Optimised, &["build", "-ldflags=-s -w", "-o"]).arg(program).arg(package))
}

fn check_catalog() -> Result<()> {
    shell::run(&mut go(Build::Quick, &["run", "./generate", "-check"]))
        .context("in the folder components")
}

/// The checks that compile no cloud SDK.
pub(crate) fn check() -> Result<Tally> {
    if !shell::exists("go") {
        return Ok(Tally::of_skipped(PROGRAM, "Go is not installed"));
    }
    let unformatted =
        shell::output(&mut shell::command("gofmt", &["-l", MODULE, "examples", "tests/apps/go"]))?;
    ensure!(unformatted.is_empty(), "run `gofmt -w` on:\n{unformatted}");
    check_catalog()?;
    shell::run(&mut go(Build::Quick, &["vet", "./protocol"]))?;
    shell::run(&mut go(Build::Quick, &["test", "-vet=off", "-count=1", "./protocol"]))?;
    Ok(Tally::of_passed())
}
