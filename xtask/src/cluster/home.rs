//! The cluster's files. They are outside the checkout, which the cluster's unprivileged user may be unable to enter.

use anyhow::{Context, Result};
use std::{
    fs::{self, Permissions},
    os::unix::fs::{PermissionsExt, chown},
    path::{Path, PathBuf},
};

/// The user and group that the cluster's root is outside.
pub(super) const FIRST_ID: u32 = 1_000_000;

/// Only root can create it, and it is not below the folders that each node has for itself.
const HOME: &str = "/var/cache/outrigger-test-cluster";

/// A path that only the real root can write.
pub(super) fn path(name: &str) -> PathBuf {
    Path::new(HOME).join(name)
}

pub(super) fn programs() -> PathBuf {
    path("bin")
}

pub(super) fn program(name: &str) -> PathBuf {
    programs().join(name)
}

/// The cluster's copy of this program.
pub(super) fn xtask() -> PathBuf {
    program("xtask")
}

/// The folder that belongs to the cluster: its data, configuration and logs.
pub(super) fn state() -> PathBuf {
    path("state")
}

/// The cluster must not be able to write it: the real root uses it too, and a kubeconfig can name a program to run.
pub(super) fn kubeconfig() -> PathBuf {
    path("kubeconfig")
}

/// Removes what an earlier cluster has left, and puts the `installed` programs in place.
pub(super) fn prepare(installed: &[PathBuf]) -> Result<()> {
    for folder in [PathBuf::from(HOME), programs(), state()] {
        create_empty(&folder)?;
    }

    chown(state(), Some(FIRST_ID), Some(FIRST_ID))?;
    for source in installed {
        let target = programs().join(source.file_name().context("a program without a name")?);
        let source = fs::canonicalize(source).with_context(|| source.display().to_string())?;
        if fs::hard_link(&source, &target).is_err() {
            fs::copy(&source, &target)?;
        }
    }
    fs::copy(std::env::current_exe()?, xtask())?;
    Ok(())
}

/// Makes `folder` an empty folder that everyone can read.
pub(super) fn create_empty(folder: &Path) -> Result<()> {
    if folder.exists() {
        fs::remove_dir_all(folder)?;
    }
    fs::create_dir_all(folder)?;
    Ok(fs::set_permissions(folder, Permissions::from_mode(0o755))?)
}
