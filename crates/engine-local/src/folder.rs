//! The data folder: created durably, private to its owner, and locked while it is read or written.
//!
//! The module `store` manages the folder's contents. This module handles the folder itself, which only a real disk has.

use crate::{OpenError, disk::FolderDisk, error::from_io};
use nix::fcntl::{Flock, FlockArg};
use std::{
    ffi::OsString,
    fs::{self, DirBuilder, File, OpenOptions},
    io::{self, Read, Seek, Write},
    os::unix::fs::{DirBuilderExt, OpenOptionsExt},
    path::{Path, PathBuf},
};

/// What file systems, file servers and desktops put into a volume or a folder by themselves.
const SYSTEM_NAMES: [&str; 8] = [
    "lost+found",
    ".snapshot",
    ".snapshots",
    ".zfs",
    ".DS_Store",
    ".fseventsd",
    ".Spotlight-V100",
    ".Trashes",
];

/// The names in `folder`, without those that a new volume has, such as `lost+found`. Use it wherever a folder must be empty.
/// A folder that does not exist has none.
///
/// # Errors
/// If the folder cannot be read.
pub fn folder_content(folder: &Path) -> io::Result<Vec<OsString>> {
    let entries = match fs::read_dir(folder) {
        Ok(entries) => entries,
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(Vec::new()),
        Err(error) => return Err(error),
    };
    let mut names = Vec::new();
    for entry in entries {
        let name = entry?.file_name();
        if !SYSTEM_NAMES.iter().any(|system| name == *system) {
            names.push(name);
        }
    }
    Ok(names)
}

/// The folder's lock, held for as long as the store is open or being read.
#[derive(Debug)]
pub(crate) struct Lock {
    _file: Flock<File>,
}

/// Creates `dir` if necessary, and locks it.
pub(crate) fn open(dir: &Path) -> Result<(FolderDisk, Lock), OpenError> {
    let failed = |error| from_io(dir, error);
    let mut parents = make_private(dir).map_err(failed)?;
    let lock = lock(dir)?;
    if parents.is_empty() && !dir.join(crate::store::FORMAT_FILE).exists() {
        // The process that created the folder may have died before the folder's name was durable.
        parents.extend(dir.parent().map(Path::to_owned));
    }
    parents.iter().try_for_each(|parent| sync_names(parent)).map_err(failed)?;
    Ok((FolderDisk::open(dir).map_err(failed)?, lock))
}

/// Creates `dir` with access for its owner only, since it stores other people's data. Returns the parents of the
/// created folders, which must be synced to make the new names durable.
pub(crate) fn make_private(dir: &Path) -> io::Result<Vec<PathBuf>> {
    let absent = |folder: &&Path| !folder.as_os_str().is_empty() && !folder.exists();
    let made = dir.ancestors().take_while(absent);
    let parents = made.filter_map(Path::parent).map(|parent| match parent.as_os_str().is_empty() {
        true => PathBuf::from("."),
        false => parent.to_owned(),
    });
    let parents = parents.collect();
    DirBuilder::new().recursive(true).mode(0o700).create(dir)?;
    Ok(parents)
}

/// Syncs the entries of a folder. A folder that is writable but not readable cannot be synced, and is skipped; it may
/// also be older than this store, and then nothing depends on the sync.
pub(crate) fn sync_names(folder: &Path) -> io::Result<()> {
    match File::open(if folder.as_os_str().is_empty() { Path::new(".") } else { folder }) {
        Err(error) if error.kind() == io::ErrorKind::PermissionDenied => Ok(()),
        opened => opened?.sync_all(),
    }
}

fn lock(dir: &Path) -> Result<Lock, OpenError> {
    let file = OpenOptions::new()
        .read(true)
        .write(true)
        .create(true)
        .truncate(false)
        .mode(0o600)
        .open(dir.join("lock"))
        .map_err(|error| from_io(dir, error))?;
    match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
        Ok(mut file) => {
            let noted = note_holder(&mut file).map_err(|error| from_io(dir, error));
            noted.map(|()| Lock { _file: file })
        }
        Err((mut file, nix::errno::Errno::EWOULDBLOCK)) => {
            let mut noted = String::new();
            // The holder may not have written its id yet, or may have died while writing: then it stays unknown.
            let holder = file.read_to_string(&mut noted).ok();
            let holder = holder.and_then(|_| noted.trim().parse().ok());
            Err(OpenError::InUse { path: dir.to_owned(), holder })
        }
        Err((_, errno)) => Err(from_io(dir, errno.into())),
    }
}

fn note_holder(file: &mut File) -> io::Result<()> {
    file.set_len(0)?;
    file.rewind()?;
    writeln!(file, "{}", std::process::id())
}

#[cfg(test)]
mod tests {
    use super::make_private;
    use std::path::PathBuf;

    #[test]
    fn the_parent_of_every_created_folder_is_returned() {
        let folder = tempfile::tempdir().unwrap();
        let a = folder.path().join("a");
        let ab = folder.path().join("a/b");
        assert_eq!(make_private(&ab).unwrap(), [a, folder.path().to_owned()]);
        assert_eq!(make_private(&ab).unwrap(), Vec::<PathBuf>::new());
    }
}
