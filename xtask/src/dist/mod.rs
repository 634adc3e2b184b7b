//! `cargo xtask dist`: builds what people install, into `target/packages`.
//!
//! The binary is built twice with the profile `dist`. The first one counts its branches while benchmarks run, and the
//! compiler optimises the second with those counts.

mod manual;
mod packages;

use crate::{
    bench, components,
    shell::{self, step},
    tools,
};
use anyhow::{Result, bail, ensure};
use std::{
    fs,
    path::{Path, PathBuf},
};

/// Arguments of `outrigger-benches`. Code that none of them runs is optimised for size.
const TRAINING: [&[&str]; 3] =
    [&["builds"], &["reads", "hosts", "drain", "gateway"], &["flow", "64", "5"]];

pub(crate) fn run(arguments: &[String]) -> Result<()> {
    let (companion, binary) = match arguments {
        [] => (Some(step("the companion", components::build)?), optimised()?),
        [flag, binary] if flag == "--binary" => {
            let binary = fs::canonicalize(binary)?;
            let folder = binary.parent().filter(|folder| components::is_in(folder));
            (folder.map(Path::to_path_buf), binary)
        }
        _ => bail!("dist takes no arguments, or --binary FILE"),
    };
    step("packages", || packages::write(&binary, companion.as_deref()))
}

fn optimised() -> Result<PathBuf> {
    let profdata = tools::llvm_profdata()?;
    tools::debian(if shell::exists("nginx") { &[] } else { &["nginx"] })?;
    tools::traefik()?;
    // The benchmarks only make the load here, so the plain release binary is not needed.
    let benchmarks = ["build", "--release", "--locked", "--package", "outrigger-benches"];
    step("benchmarks", || shell::run(&mut shell::cargo(&benchmarks)))?;

    let counts = shell::target()?.join("profile-counts");
    let counting = step("instrumented build", || build("profile-generate", &counts))?;
    recreate(&counts)?;
    for arguments in TRAINING {
        step("training", || {
            shell::run(bench::bench_command(arguments)?.env("OUTRIGGER_BIN", &counting))
        })?;
    }
    ensure!(fs::read_dir(&counts)?.next().is_some(), "the training has left no counts");
    let profile = shell::target()?.join("outrigger.profdata");
    shell::run(shell::command(&profdata, &["merge", "--output"]).arg(&profile).arg(&counts))?;
    step("optimised build", || build("profile-use", &profile))
}

/// Builds the binary with the code generation option `option`, which names `path`.
fn build(option: &str, path: &Path) -> Result<PathBuf> {
    // With a named target the option does not reach build scripts and macros.
    let target = shell::output(&mut shell::command("rustc", &["--print", "host-tuple"]))?;
    let target = target.trim();
    let mut cargo = shell::cargo(&[
        "build",
        "--locked",
        "--profile",
        "dist",
        "--package",
        "outrigger",
        "--target",
        target,
    ]);
    shell::run(cargo.env("CARGO_ENCODED_RUSTFLAGS", format!("-C{option}={}", path.display())))?;
    Ok(shell::target()?.join(target).join("dist/outrigger"))
}

/// Makes `folder` an empty folder.
fn recreate(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    Ok(fs::create_dir_all(folder)?)
}
