//! An exec shim: sets up a child process between fork and exec, without unsafe code.
//!
//! On Linux, only the child itself can request SIGTERM on its parent's death, after the fork. A `pre_exec` hook would need
//! unsafe code, so the child starts as this binary, makes the request, and then execs the command.

use std::{ffi::OsString, os::unix::process::CommandExt, process::Command};

/// The hidden first argument that makes this binary the shim: `outrigger @exec PARENT-PID COMMAND ARG...`.
pub const SHIM: &str = "@exec";

/// Execs the command. Returns only on failure, with the exit code of a shell: 126 or 127.
pub fn exec(arguments: &[OsString]) -> u8 {
    let [parent, program, rest @ ..] = arguments else {
        return 126;
    };
    if outrigger_platform::prepare_child().is_err() {
        return 126;
    }

    // The parent may have died before the line above: then the signal would never be sent.
    let expected = parent.to_str().and_then(|text| text.parse::<i32>().ok());
    if expected != Some(nix::unistd::getppid().as_raw()) {
        return 126;
    }
    let mut app = Command::new(program);
    super::open_files::restore(&mut app);
    let error = app.args(rest).exec();
    eprintln!("{}: {error}", program.to_string_lossy());
    if error.kind() == std::io::ErrorKind::NotFound { 127 } else { 126 }
}
