//! The data folder that a restore fills. From the first moment to the last, the folder shows that it has no store yet.
//!
//! | content | state |
//! |---|---|
//! | `restoring`, without `FORMAT` | A restore is running, or was interrupted. No store is created there, and a restore starts again. |
//! | `FORMAT` | A store. That file is moved in last, so its arrival completes the restore. |

use crate::restore::{FORMAT_FILE, Staged};
use outrigger_command::failure::{Exit, Failure};
use outrigger_engine_local::folder_content;
use std::{
    fs::{self, DirBuilder, File, TryLockError},
    io::{self, Write},
    os::unix::fs::DirBuilderExt,
    path::{Path, PathBuf},
};

/// The folder, in the data folder, that marks a restore. It has the following two.
const MARKER: &str = "restoring";
/// The folder in which the store is built.
const STAGING: &str = "store";
/// Lists the files that are being moved into the data folder, so that the next restore removes those and no others.
const MOVED: &str = "moved";

/// Why a folder cannot be restored into.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TargetError {
    /// It has a file of this name.
    #[error("it is not empty: it has {0}")]
    Occupied(String),
    /// Another restore fills it.
    #[error("another restore into it is running")]
    InUse,
    /// It cannot be read or written.
    #[error(transparent)]
    Io(#[from] io::Error),
}

/// A data folder that is marked for a restore. If this is dropped, the mark stays.
#[derive(Debug)]
pub struct TargetFolder {
    data: PathBuf,
    before: Before,
    /// The marker, which is locked against other restores.
    _lock: File,
}

/// What a restore has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Before {
    Absent,
    Empty,
    Unfinished,
}

/// Refuses a folder whose restore has not finished. A store that was created there would be healthy, and empty.
///
/// # Errors
/// If `data` is such a folder.
pub fn refuse_unfinished_restore(data: &Path) -> Result<(), Failure> {
    if !is_unfinished(data) {
        return Ok(());
    }

    let data = data.display();
    Err(Failure::new(
        "OUTR-0031",
        Exit::Failed,
        format!("the restore into {data} has not finished"),
    )
    .at(format!("--data-dir {data}"))
    .why("it is still running, or it was interrupted")
    .help("wait for it, or run `outrigger restore` again")
    .help("to begin with an empty store instead, empty the folder"))
}

fn is_unfinished(data: &Path) -> bool {
    data.join(MARKER).exists() && !data.join(FORMAT_FILE).exists()
}

fn sync_names(folder: &Path) -> io::Result<()> {
    File::open(folder)?.sync_all()
}

fn check_empty(data: &Path) -> Result<(), TargetError> {
    match folder_content(data)?.into_iter().filter(|name| name != MARKER).min() {
        Some(name) => Err(TargetError::Occupied(name.display().to_string())),
        None => Ok(()),
    }
}

/// Succeeds also if there was nothing to remove.
fn unless_absent(removed: io::Result<()>) -> io::Result<()> {
    match removed {
        Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(()),
        removed => removed,
    }
}

impl TargetFolder {
    /// Marks the folder `data`, and removes what an interrupted restore has left in it.
    ///
    /// # Errors
    /// See [`TargetError`].
    pub fn claim(data: &Path) -> Result<Self, TargetError> {
        let before = if is_unfinished(data) {
            Before::Unfinished
        } else {
            check_empty(data)?;
            if data.exists() { Before::Empty } else { Before::Absent }
        };
        let marker = data.join(MARKER);
        DirBuilder::new().recursive(true).mode(0o700).create(&marker)?;
        sync_names(data)?;

        let lock = File::open(&marker)?;
        // Other errors are ignored: some network file systems cannot lock a folder.
        if let Err(TryLockError::WouldBlock) = lock.try_lock() {
            return Err(TargetError::InUse);
        }

        let target = Self { data: data.to_owned(), before, _lock: lock };
        target.remove_partial_store()?;
        check_empty(data)?;
        Ok(target)
    }

    /// The absent folder in which to build the store.
    #[must_use]
    pub fn staging(&self) -> PathBuf {
        self.marker().join(STAGING)
    }

    /// Moves the store in, and removes the mark.
    ///
    /// # Errors
    /// See [`TargetError`]. [Abandon](Self::abandon) the restore then.
    pub fn finish(&self, staged: &Staged) -> Result<(), TargetError> {
        // A runtime that started just before the folder was marked has made a store.
        check_empty(&self.data)?;
        let mut moved = File::create(self.marker().join(MOVED))?;
        for name in folder_content(&staged.folder)? {
            writeln!(moved, "{}", name.display())?;
        }
        moved.sync_all()?;
        sync_names(&self.marker())?;
        staged.move_into(&self.data)?;
        // Beside a store, the marker means nothing.
        drop(fs::remove_dir_all(self.marker()));
        Ok(())
    }

    /// Leaves the folder as it was found, after a failure that the caller reports. So the mark of an earlier restore stays.
    pub fn abandon(self) {
        // If files remain, the mark has to remain too.
        if self.remove_partial_store().is_err() || self.before == Before::Unfinished {
            return;
        }
        drop(fs::remove_dir(self.marker()));
        if self.before == Before::Absent {
            drop(fs::remove_dir(&self.data));
        }
    }

    fn marker(&self) -> PathBuf {
        self.data.join(MARKER)
    }

    /// Removes everything that a restore has written, except the marker itself.
    fn remove_partial_store(&self) -> io::Result<()> {
        let marker = self.marker();
        if is_unfinished(&self.data) && marker.join(MOVED).exists() {
            let moved = fs::read_to_string(marker.join(MOVED))?;
            for name in folder_content(&self.data)? {
                if moved.lines().any(|line| name == line) {
                    unless_absent(fs::remove_file(self.data.join(name)))?;
                }
            }
            // The list may go only when the files are gone for good.
            sync_names(&self.data)?;
        }

        for entry in fs::read_dir(marker)? {
            let path = entry?.path();
            let removed =
                if path.is_dir() { fs::remove_dir_all(path) } else { fs::remove_file(path) };
            unless_absent(removed)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::{MARKER, MOVED, TargetError, TargetFolder, refuse_unfinished_restore};
    use std::fs;

    #[test]
    fn a_restore_that_ended_while_moving_files_is_repeated_and_removes_only_those() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        let interrupted = TargetFolder::claim(data).unwrap();
        assert!(matches!(TargetFolder::claim(data), Err(TargetError::InUse)));
        fs::write(data.join(MARKER).join(MOVED), "index\nlog\nFORMAT\n").unwrap();
        fs::write(data.join("index"), "").unwrap();
        fs::write(data.join("identity.seal"), "").unwrap();
        drop(interrupted);
        assert!(refuse_unfinished_restore(data).is_err());

        let refusal = TargetFolder::claim(data).unwrap_err();
        assert!(matches!(refusal, TargetError::Occupied(name) if name == "identity.seal"));
        fs::remove_file(data.join("identity.seal")).unwrap();
        // The second attempt fails too, which does not make the folder usable.
        TargetFolder::claim(data).unwrap().abandon();
        assert!(refuse_unfinished_restore(data).is_err());
    }

    #[test]
    fn a_marker_beside_a_store_neither_stops_it_nor_lets_it_be_replaced() {
        let folder = tempfile::tempdir().unwrap();
        let data = folder.path();
        fs::create_dir(data.join(MARKER)).unwrap();
        fs::write(data.join(MARKER).join(MOVED), "index\nFORMAT\n").unwrap();
        fs::write(data.join("index"), "").unwrap();
        fs::write(data.join("FORMAT"), "").unwrap();
        assert!(refuse_unfinished_restore(data).is_ok());
        assert!(matches!(TargetFolder::claim(data), Err(TargetError::Occupied(_))));
        assert!(data.join("index").exists());
    }
}
