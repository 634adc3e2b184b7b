//! The long checks for other platforms, all run on x86-64 Linux. `docs/operate/install.md` says what they prove.

use super::builds::FIRST_BUILD;
use crate::{
    shell,
    tally::{self, Tally},
    tools,
};
use anyhow::{Context, Result};
use serde_json::Value;
use std::process::Command;

const MACOS: &str = "aarch64-apple-darwin";
const ARM: &str = "aarch64-unknown-linux-gnu";
/// A version for which conda-forge has the standard libraries of both targets.
const CROSS_RUST: &str = "1.94.0";

/// Emulation is about ten times slower, so the demo gets fewer orders.
const ARM_DEMO: [&str; 4] = ["demo", "--chaos", "--rate", "1"];
/// Makes the kernel start ARM programs in qemu, which the demo needs because it starts itself again. The registration ends with
/// the user namespace. The bytes are the ELF header of an AArch64 program, and the mask of those that matter.
const WITH_QEMU: &str = r#"set -e
mount -t binfmt_misc none /proc/sys/fs/binfmt_misc
printf '%s' ':arm:M::\x7fELF\x02\x01\x01\x00\x00\x00\x00\x00\x00\x00\x00\x00\x02\x00\xb7\x00:\xff\xff\xff\xff\xff\xff\xff\x00\xff\xff\xff\xff\xff\xff\xff\xff\xfe\xff\xff\xff:/usr/bin/qemu-aarch64:' >/proc/sys/fs/binfmt_misc/register
exec "$@""#;

/// Runs the tests of the crate `platform`, and the demo, on the implementation that macOS gets.
pub(super) fn portable() -> Result<Tally> {
    tools::debian(&tools::absent(&[("lsof", "lsof"), ("ps", "procps")]))?;
    let feature = ["--features", "outrigger-platform/portable"];
    let mut tests = shell::cargo(&["test", "--locked", "--package", "outrigger-platform"]);
    let mut tally = tally::run(tests.args(FIRST_BUILD).args(feature))?;
    let mut supervision = shell::cargo(&["test", "--locked", "--test", "binary", "run::"]);
    tally.add(tally::run(supervision.args(FIRST_BUILD).args(feature))?);
    let mut demo = shell::cargo(&["run", "--locked"]);
    shell::run(demo.args(FIRST_BUILD).args(feature).args(["--", "demo", "--chaos"]))?;
    tally.add(Tally::of_passed());
    Ok(tally)
}

/// Type-checks the complete binary. There is no C compiler for macOS here, and a type check needs none, so the build scripts
/// that compile C are switched off.
pub(super) fn macos() -> Result<Tally> {
    let mut check = cross_cargo("check", MACOS)?;
    for library in native_libraries()? {
        // AWS-LC's script would have chosen the bindings with this `cfg`.
        let cfg = if library.starts_with("aws_lc_0") { "'universal'" } else { "" };
        check.arg("--config").arg(format!("target.{MACOS}.{library}.rustc-cfg=[{cfg}]"));
    }
    shell::run(check.args(["--profile", "quick", "--keep-going"]))?;
    Ok(Tally::of_passed())
}

/// Builds the README's first binary for ARM, and runs its demo.
pub(super) fn arm() -> Result<Tally> {
    let packages =
        [("aarch64-linux-gnu-gcc", "gcc-aarch64-linux-gnu"), ("qemu-aarch64", "qemu-user")];
    let mut missing = tools::absent(&packages);
    if !missing.is_empty() {
        missing.push("libc6-dev-arm64-cross");
    }
    tools::debian(&missing)?;

    let mut build = cross_cargo("build", ARM)?;
    build.env("CARGO_TARGET_AARCH64_UNKNOWN_LINUX_GNU_LINKER", "aarch64-linux-gnu-gcc");
    shell::run(build.args(FIRST_BUILD))?;
    let namespace = ["--user", "--map-root-user", "--mount", "sh", "-c", WITH_QEMU, "sh"];
    if shell::output(shell::command("unshare", &namespace).arg("true")).is_err() {
        let reason = "qemu needs a user namespace with binfmt_misc (Linux 6.7 or later)";
        return Ok(Tally::of_skipped("the demo on ARM", reason));
    }

    let binary = shell::target()?.join(ARM).join("quick/outrigger");
    let mut demo = shell::command("unshare", &namespace);
    shell::run(demo.arg(binary).args(ARM_DEMO).env("QEMU_LD_PREFIX", "/usr/aarch64-linux-gnu"))?;
    Ok(Tally::of_passed())
}

/// A cargo command of the toolchain that can compile for `target`.
fn cross_cargo(verb: &str, target: &str) -> Result<Command> {
    let programs = tools::cross_toolchain(CROSS_RUST, &[MACOS, ARM])?;
    let mut command =
        shell::cargo(&[verb, "--locked", "--ignore-rust-version", "--target", target]);
    command.env("RUSTC", programs.join("rustc"));
    command.env("RUSTC_WRAPPER", shell::root()?.join(".cargo/older-rustc"));
    Ok(command)
}

/// The `links` names of the dependencies, by which cargo lets a build script be replaced.
fn native_libraries() -> Result<Vec<String>> {
    let arguments = ["metadata", "--locked", "--format-version", "1", "--filter-platform", MACOS];
    let metadata: Value = serde_json::from_str(&shell::output(&mut shell::cargo(&arguments))?)?;
    let packages = metadata["packages"].as_array().context("cargo lists no packages")?;
    Ok(packages.iter().filter_map(|package| Some(package["links"].as_str()?.to_owned())).collect())
}
