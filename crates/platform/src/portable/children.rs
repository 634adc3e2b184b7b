//! Ends a child with its parent, by a tie to its process group.

pub use crate::GroupTie as ChildTie;
use std::{io, path::PathBuf, sync::OnceLock};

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
