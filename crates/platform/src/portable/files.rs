//! Folders: a short name for one by a symbolic link. Removals in a folder are not reported.

use nix::unistd::geteuid;
use std::{
    fs,
    hash::{DefaultHasher, Hash, Hasher},
    io,
    os::unix::fs::{DirBuilderExt, MetadataExt, symlink},
    path::{Path, PathBuf},
};

/// The limit of macOS and the BSDs.
pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 103;

/// The permission bits of the group and of other users.
const NOT_THE_OWNER: u32 = 0o077;

/// A symbolic link to a folder. The link is named after the folder's path, so all processes of a user share it.
#[derive(Debug)]
pub(crate) struct FolderAlias {
    folder: PathBuf,
    link_name: String,
}

impl FolderAlias {
    pub(crate) fn open(folder: &Path) -> io::Result<Self> {
        let mut hasher = DefaultHasher::new();
        folder.hash(&mut hasher);
        Ok(Self { folder: folder.to_owned(), link_name: format!("{:016x}", hasher.finish()) })
    }

    /// The path of the link. It is checked every time, because the system deletes old files in `/tmp`.
    pub(crate) fn path(&self) -> io::Result<PathBuf> {
        let link = private_folder()?.join(&self.link_name);
        match symlink(&self.folder, &link) {
            Err(error) if error.kind() != io::ErrorKind::AlreadyExists => return Err(error),
            _ => {}
        }
        if fs::read_link(&link)? != self.folder {
            let message = format!("{} leads to another folder; delete it", link.display());
            return Err(io::Error::other(message));
        }
        Ok(link)
    }
}

/// The folder for this user's links. It is in `/tmp`, because `TMPDIR` alone takes half of a socket address on macOS.
fn private_folder() -> io::Result<PathBuf> {
    let user = geteuid().as_raw();
    let folder = PathBuf::from(format!("/tmp/outrigger-links-{user}"));
    fs::DirBuilder::new().recursive(true).mode(0o700).create(&folder)?;

    // Any user can create this name first, and could then redirect our connections.
    let found = fs::symlink_metadata(&folder)?;
    if !found.is_dir() || found.uid() != user || found.mode() & NOT_THE_OWNER != 0 {
        let message = format!(
            "{} is not a private folder of this user; delete it, or use a data folder with a shorter path",
            folder.display()
        );
        return Err(io::Error::new(io::ErrorKind::PermissionDenied, message));
    }
    Ok(folder)
}

/// A watch for files that are removed from some folders, or renamed. This system has none.
#[derive(Debug)]
pub enum Removals {}

impl Removals {
    /// Starts to watch `folders`. `None` if they cannot be watched, and the caller has to poll.
    pub fn watch<'a>(_folders: impl IntoIterator<Item = &'a Path>) -> Option<Self> {
        None
    }

    /// Waits for any removal; the caller checks what changed. Returns `false` if waiting failed.
    pub async fn next(&self) -> bool {
        match *self {}
    }
}

/// How many files a user may watch for changes, on a system that has such a limit.
#[must_use]
pub fn file_watches_max() -> Option<u64> {
    None
}
