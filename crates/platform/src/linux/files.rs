//! Folders: a short name for one under `/proc`, and removals in one by inotify.

use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
use std::{
    fs::{self, File},
    io,
    os::fd::{AsRawFd, OwnedFd},
    path::{Path, PathBuf},
};
use tokio::net::unix::pipe::Receiver;

pub(crate) const SOCKET_PATH_BYTES_MAX: usize = 107;

/// An open folder, which `/proc` names by its descriptor.
#[derive(Debug)]
pub(crate) struct FolderAlias(File);

impl FolderAlias {
    pub(crate) fn open(folder: &Path) -> io::Result<Self> {
        File::open(folder).map(Self)
    }

    pub(crate) fn path(&self) -> io::Result<PathBuf> {
        Ok(format!("/proc/self/fd/{}", self.0.as_raw_fd()).into())
    }
}

/// A watch for files that are removed from some folders, or renamed.
#[derive(Debug)]
pub struct Removals(Receiver);

impl Removals {
    /// Starts to watch `folders`. `None` if they cannot be watched, and the caller has to poll.
    pub fn watch<'a>(folders: impl IntoIterator<Item = &'a Path>) -> Option<Self> {
        let events = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok()?;
        let gone = AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_FROM;
        let folder_gone = AddWatchFlags::IN_DELETE_SELF | AddWatchFlags::IN_MOVE_SELF;
        for folder in folders {
            events.add_watch(folder, gone | folder_gone).ok()?;
        }
        // The events are read like a pipe.
        Receiver::from_owned_fd_unchecked(OwnedFd::from(events)).ok().map(Self)
    }

    /// Waits for any removal; the caller checks what changed. Returns `false` if waiting failed.
    pub async fn next(&self) -> bool {
        self.0.readable().await.is_ok()
    }
}

/// How many files a user may watch for changes, on a system that has such a limit.
#[must_use]
pub fn file_watches_max() -> Option<u64> {
    fs::read_to_string("/proc/sys/fs/inotify/max_user_watches").ok()?.trim().parse().ok()
}
