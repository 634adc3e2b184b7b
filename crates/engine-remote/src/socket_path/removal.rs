//! Detects that a socket file was removed, by inotify. Where that is not available (another system, no watches left, a file
//! system without it), the folder is polled every two seconds. Processes that do not find a socket retry for longer than
//! that.

use super::SocketPath;
use outrigger_kernel::World;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_secs(2);

impl SocketPath {
    /// Waits until one of `sockets` is removed or renamed. Returns immediately if one is already missing.
    pub async fn removed(sockets: &[&Self], world: &dyn World) {
        let mut events = FolderEvents::of(sockets);
        // Checked after the watch is set up, so that any later removal raises an event.
        while sockets.iter().all(|socket| socket.exists()) {
            events = match events {
                // Watch again, because the folder may have been replaced.
                Some(events) if events.next().await => FolderEvents::of(sockets),
                _ => {
                    Self::pause(world).await;
                    None
                }
            };
        }
    }

    /// The delay before retrying an operation that failed in the folder.
    pub(crate) async fn pause(world: &dyn World) {
        world.sleep(POLL_EVERY).await;
    }
}

#[cfg(target_os = "linux")]
use inotify::FolderEvents;

#[cfg(target_os = "linux")]
mod inotify {
    use super::super::SocketPath;
    use nix::sys::inotify::{AddWatchFlags, InitFlags, Inotify};
    use std::os::fd::OwnedFd;
    use tokio::net::unix::pipe::Receiver;

    /// Removals in the folders of some sockets. They are read like a pipe.
    pub(super) struct FolderEvents(Receiver);

    impl FolderEvents {
        pub(super) fn of(sockets: &[&SocketPath]) -> Option<Self> {
            let events = Inotify::init(InitFlags::IN_NONBLOCK | InitFlags::IN_CLOEXEC).ok()?;
            let gone = AddWatchFlags::IN_DELETE | AddWatchFlags::IN_MOVED_FROM;
            let folder_gone = AddWatchFlags::IN_DELETE_SELF | AddWatchFlags::IN_MOVE_SELF;
            for socket in sockets {
                events.add_watch(&socket.folder, gone | folder_gone).ok()?;
            }
            Some(Self(Receiver::from_owned_fd_unchecked(OwnedFd::from(events)).ok()?))
        }

        /// Waits for any event; the caller checks what changed. Returns `false` if waiting failed.
        pub(super) async fn next(&self) -> bool {
            self.0.readable().await.is_ok()
        }
    }
}

/// Other systems have no events, and poll.
#[cfg(not(target_os = "linux"))]
struct FolderEvents;

#[cfg(not(target_os = "linux"))]
impl FolderEvents {
    fn of(_sockets: &[&SocketPath]) -> Option<Self> {
        None
    }

    async fn next(&self) -> bool {
        false
    }
}
