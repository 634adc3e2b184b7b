//! Runs the binary under Callgrind, and counts what it does during a piece of work.

use super::{Count, profile};
use crate::process::{Folder, Server, binary};
use anyhow::{Context, Result, ensure};
use std::{
    cell::Cell,
    fs::{self, Permissions},
    os::unix::fs::PermissionsExt,
    path::{Path, PathBuf},
    process::Command,
};

/// Names a folder that gets the last profile of each case, for `callgrind_annotate`.
const KEEP_VARIABLE: &str = "OUTRIGGER_PROFILES";

/// A way to start one process, and the profiles that it writes.
pub(super) struct Callgrind {
    folder: Folder,
    program: PathBuf,
    dumps: Cell<u32>,
}

impl Callgrind {
    pub(super) fn new() -> Result<Self> {
        let folder = Folder::new()?;
        // Valgrind runs one thread at a time. With a fair lock, the others get their turn as they would on other cores.
        let script = format!(
            "#!/bin/sh\nexec valgrind --quiet --tool=callgrind --instr-atstart=no --fair-sched=yes --compress-strings=no \
             --callgrind-out-file='{}/profile' '{}' \"$@\"\n",
            folder.path().display(),
            fs::canonicalize(binary()?)?.display()
        );
        let program = folder.write("outrigger", &script)?;
        fs::set_permissions(&program, Permissions::from_mode(0o755))?;
        Ok(Self { folder, program, dumps: Cell::new(0) })
    }

    /// What to start in place of the binary.
    pub(super) fn program(&self) -> &Path {
        &self.program
    }

    /// What `server` spends on each of the `requests` that `work` makes.
    pub(super) fn count(
        &self,
        server: &Server,
        name: &str,
        requests: usize,
        work: impl FnOnce() -> Result<()>,
    ) -> Result<Count> {
        monitor(server, &["instrumentation", "on"])?;
        monitor(server, &["zero"])?;
        work().with_context(|| server.log())?;
        monitor(server, &["dump"])?;

        self.dumps.set(self.dumps.get() + 1);
        let dump = self.folder.path().join(format!("profile.{}", self.dumps.get()));
        if let Some(kept) = std::env::var_os(KEEP_VARIABLE) {
            fs::create_dir_all(&kept)?;
            fs::copy(&dump, Path::new(&kept).join(name))?;
        }

        let totals = profile::totals(&fs::read_to_string(dump)?)?;
        Ok(Count {
            instructions: totals.instructions as f64 / requests as f64,
            allocations: totals.allocations as f64 / requests as f64,
        })
    }
}

/// Gives Callgrind a command, and waits until it is done.
fn monitor(server: &Server, command: &[&str]) -> Result<()> {
    let output = Command::new("vgdb").arg(format!("--pid={}", server.id())).args(command).output();
    let output = output.context("cannot start vgdb, which comes with Valgrind")?;
    ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
    Ok(())
}
