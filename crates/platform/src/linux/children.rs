//! Ends a child with its parent: the child asks the kernel for a signal on its parent's death.

use nix::sys::{prctl, signal::Signal};
use std::{io, path::PathBuf};

/// The parent's half of the arrangement by which a child gets SIGTERM when its parent dies, even by SIGKILL. Keep it for as
/// long as the child runs: dropping it may send the signal too. The child's half is [`prepare_child`].
#[derive(Debug)]
pub struct ChildTie(());

impl ChildTie {
    /// Ties the child that leads the process group `group` to this process.
    ///
    /// # Errors
    /// None on Linux, where the kernel does all the work.
    pub fn new(_group: i32) -> io::Result<Self> {
        Ok(Self(()))
    }
}

/// The child's half of a [`ChildTie`]. Call it just before the child executes its program.
///
/// # Errors
/// If the kernel refuses to signal the parent's death.
pub fn prepare_child() -> io::Result<()> {
    prctl::set_pdeathsig(Signal::SIGTERM)?;
    // Children inherit the runtime's opt-out of huge pages; restore the machine's default for the app.
    let _ = prctl::set_thp_disable(false);
    Ok(())
}

/// Makes this process the parent of its descendants whose own parents end, so that [`crate::own_children`] finds them.
pub fn adopt_orphans() {
    // If the kernel refuses, they go to the first process, as they would otherwise.
    let _ = prctl::set_child_subreaper(true);
}

/// A path that starts this program again, even after an upgrade has replaced its file.
///
/// # Errors
/// If the system does not tell.
pub fn own_program() -> io::Result<PathBuf> {
    // The real path is better while it exists: `ps` shows it.
    let path = std::env::current_exe()?;
    Ok(if path.exists() { path } else { "/proc/self/exe".into() })
}
