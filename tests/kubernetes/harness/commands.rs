//! Runs programs against the test cluster, and never against the cluster of the user's own kubeconfig.

use anyhow::{Context, Result, ensure};
use outrigger_tests::{skip, tools};
use std::{
    env,
    ffi::{OsStr, OsString},
    path::Path,
    process::{Command, Output},
};

/// The program that controls the cluster. Fails outside the cluster's network.
pub(super) fn xtask_of_cluster() -> Result<OsString> {
    env::var_os("OUTRIGGER_TEST_CLUSTER")
        .with_context(|| format!("{}it needs `cargo xtask test --long kubernetes`\n", skip::MARK))
}

fn run(program: impl AsRef<OsStr>, arguments: &[&str]) -> Result<Output> {
    xtask_of_cluster()?;
    Ok(Command::new(program).args(arguments).output()?)
}

/// Runs a program. If it fails, the error has its complaint.
pub(super) fn succeed(program: impl AsRef<OsStr>, arguments: &[&str]) -> Result<Output> {
    let output = run(&program, arguments)?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(
        output.status.success(),
        "{} {}: {complaint}",
        program.as_ref().display(),
        arguments.join(" ")
    );
    Ok(output)
}

pub(crate) fn kubectl(arguments: &[&str]) -> Result<String> {
    Ok(String::from_utf8(succeed("kubectl", arguments)?.stdout)?)
}

pub(crate) fn helm(arguments: &[&str]) -> Result<String> {
    Ok(String::from_utf8(succeed("helm", arguments)?.stdout)?)
}

/// Runs the binary under test, as the cluster's administrator.
pub(crate) fn outrigger(arguments: &[&str]) -> Result<Output> {
    run(tools::binary()?, arguments)
}

/// Runs a verb of `cargo xtask cluster`.
pub(super) fn cluster(arguments: &[&str]) -> Result<()> {
    succeed(xtask_of_cluster()?, &[&["cluster"], arguments].concat()).map(drop)
}

/// Gives all nodes the image `localhost/NAME`, which runs `program`. The name needs a tag.
pub(crate) fn load_image(name: &str, program: &Path) -> Result<()> {
    cluster(&["image", name, &program.to_string_lossy()])
}
