//! Ends a child with its parent: a shell in the child's process group reads from a pipe that only the parent holds open. When
//! the parent dies, the read ends, and the shell signals its group.

use std::{io, path::PathBuf, process::Stdio, sync::OnceLock};
use tokio::process::{Child, Command};

/// The process id 0 stands for the shell's own group.
const WATCHER: &str = "read -r line; kill -TERM 0";

/// The parent's half of the arrangement by which a child gets SIGTERM when its parent dies, even by SIGKILL. Keep it for as
/// long as the child runs: dropping it may send the signal too. The child's half is [`prepare_child`].
#[derive(Debug)]
pub struct ChildTie {
    /// The shell, with the writing end of its pipe. `None` if the child had already ended.
    _watcher: Option<Child>,
}

impl ChildTie {
    /// Ties the child that leads the process group `group` to this process.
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

/// The child's half of a [`ChildTie`]. Call it just before the child executes its program.
///
/// # Errors
/// None on this system, where the parent does all the work.
pub fn prepare_child() -> io::Result<()> {
    Ok(())
}

/// A path that starts this program again. After an upgrade has replaced the file, it starts the new version.
///
/// # Errors
/// If the system does not tell.
pub fn own_program() -> io::Result<PathBuf> {
    // Read once, since some systems stop naming a file that has been replaced.
    static PATH: OnceLock<PathBuf> = OnceLock::new();
    if let Some(path) = PATH.get() {
        return Ok(path.clone());
    }
    let path = std::env::current_exe()?;
    Ok(PATH.get_or_init(|| path).clone())
}

/// Would make this process the parent of its orphaned descendants. This system has no way to do that.
pub fn adopt_orphans() {}
