//! Ends a child and the child's own children with its parent: a shell in the child's process group reads from a pipe that only the parent holds open. When
//! the parent dies, the read ends, and the shell signals its group.

use std::{io, process::Stdio};
use tokio::process::{Child, Command};

/// The process id 0 stands for the shell's own group.
const WATCHER: &str = "read -r line; kill -TERM 0";

/// Sends SIGTERM to a process group when this process dies, even by SIGKILL, or drops the tie.
#[derive(Debug)]
pub struct GroupTie {
    /// The shell, with the writing end of its pipe. `None` if the child had already ended.
    _watcher: Option<Child>,
}

impl GroupTie {
    /// Ties the process group `group` to this process.
    ///
    /// # Errors
    /// If the shell cannot be started.
    pub fn new(group: i32) -> io::Result<Self> {
        let mut shell = Command::new("/bin/sh");
        shell.args(["-c", WATCHER]).process_group(group);
        shell.stdin(Stdio::piped()).stdout(Stdio::null()).stderr(Stdio::null());
        match shell.spawn() {
            Ok(watcher) => Ok(Self { _watcher: Some(watcher) }),
            // A process group whose members have all ended cannot be joined.
            Err(error) if error.kind() == io::ErrorKind::PermissionDenied => {
                Ok(Self { _watcher: None })
            }
            Err(error) => Err(error),
        }
    }
}
