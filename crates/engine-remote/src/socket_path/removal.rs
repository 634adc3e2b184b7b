//! Detects that a socket file was removed, by inotify. Where that is not available (another system, no watches left, a file
//! system without it), the folder is polled every two seconds. Processes that do not find a socket retry for longer than
//! that.

use super::SocketPath;
use outrigger_kernel::World;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_secs(2);

impl SocketPath {
    /// Waits until one of `sockets` was removed or moved away. Answers at once where one is not there.
    pub async fn removed(sockets: &[&Self], world: &dyn World) {
        let mut events = FolderEvents::of(sockets);
        // Only now: what happens after this look is an event.
        while sockets.iter().all(|socket| socket.exists()) {
            events = match events {
                // Anew, because the folder may be another one by now.
                Some(events) if events.next().await => FolderEvents::of(sockets),
                _ => {
                    Self::pause(world).await;
                    None
                }
            };
        }
    }

    /// A pause before the next attempt at what the folder does not allow.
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

        /// Waits for an event; which, is for the caller to look at. Whether this works.
        pub(super) async fn next(&self) -> bool {
            self.0.readable().await.is_ok()
        }
    }
}

/// Other systems tell nothing.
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
