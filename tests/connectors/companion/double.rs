//! A double of `outrigger-components` that needs no Go: a process that relays its connections to a [`Program`] of the test.
//!
//! The data and the log of calls are in the test, so they outlast the process, as an external system does.

use crate::pluggable::program::Program;
use anyhow::{Context, Result};
use nix::unistd::Pid;
use outrigger_tests::{Folder, Start};
use std::{
    env, fs,
    io::{self, Write},
    os::unix::fs::PermissionsExt,
    path::PathBuf,
};
use tokio::{
    io::copy_bidirectional,
    net::{UnixListener, UnixStream},
    runtime::{Handle, Runtime},
};

pub(super) struct Double {
    pub(super) system: Program,
    pub(super) folder: Folder,
}

impl Double {
    pub(super) fn new() -> Result<Self> {
        let folder = Folder::new("companion")?;
        let double = Self { system: Program::start(&folder.join("system.sock"))?, folder };
        let script = format!(
            r#"#!/bin/sh
if [ "$1" = types ]; then echo 'state.memcached v1'; exit; fi
cd '{}'
env > "$$.env"
echo "$$ $3" >> starts
RELAY_SOCKET="$3" exec '{}' --exact companion::double::relay
"#,
            double.folder.path().display(),
            env::current_exe()?.display()
        );
        fs::write(double.path(), script)?;
        double.set_installed(true)?;
        Ok(double)
    }

    /// Replaces the external system with one that has no data.
    pub(super) fn empty(&mut self) -> Result<()> {
        self.system = Program::start(&self.folder.join("system.sock"))?;
        Ok(())
    }

    pub(super) fn path(&self) -> PathBuf {
        self.folder.join("outrigger-components")
    }

    pub(super) fn set_installed(&self, is_installed: bool) -> Result<()> {
        let mode = if is_installed { 0o755 } else { 0o644 };
        Ok(fs::set_permissions(self.path(), fs::Permissions::from_mode(mode))?)
    }

    /// A runtime of the app `shop` that uses it, and that looks for the user's own sockets in its folder.
    pub(super) fn runtime(&self) -> Start {
        Start::sidecar("shop")
            .environment("OUTRIGGER_COMPONENTS_PROGRAM", self.path())
            .environment("DAPR_COMPONENTS_SOCKETS_FOLDER", self.folder.path())
    }

    /// The process and the socket of each start.
    pub(super) fn starts(&self) -> Vec<(Pid, PathBuf)> {
        let text = fs::read_to_string(self.folder.join("starts")).unwrap_or_default();
        let starts = text.lines().filter_map(|line| line.split_once(' '));
        starts.map(|(pid, socket)| (Pid::from_raw(pid.parse().unwrap()), socket.into())).collect()
    }

    pub(super) fn last_start(&self) -> Result<(Pid, PathBuf)> {
        self.starts().pop().context("the companion has not been started")
    }
}

/// The main function of the process. It does nothing unless the script has started it.
#[test]
fn relay() -> Result<()> {
    let Some(socket) = env::var_os("RELAY_SOCKET").map(PathBuf::from) else { return Ok(()) };
    let runtime = Runtime::new()?;
    let listener = runtime.block_on(async { UnixListener::bind(&socket) })?;
    drop(runtime.spawn(async move {
        while let Ok((mut client, _)) = listener.accept().await {
            drop(Handle::current().spawn(async move {
                let mut system = UnixStream::connect("system.sock").await?;
                copy_bidirectional(&mut client, &mut system).await
            }));
        }
    }));
    io::stdout().write_all(b"\nready\n")?;
    io::stderr().write_all(b"{\"level\":\"error\",\"msg\":\"a complaint\"}\n")?;
    io::copy(&mut io::stdin(), &mut io::sink())?;
    fs::remove_file(&socket)?;
    Ok(fs::remove_dir(socket.with_file_name(""))?)
}
