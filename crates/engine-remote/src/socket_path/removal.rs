//! Detects that a socket file was removed. Where the system does not report that (it is not Linux, no watches are left, the
//! file system has none), the folder is polled every two seconds. Processes that do not find a socket retry for longer than
//! that.

use super::SocketPath;
use outrigger_kernel::World;
use outrigger_platform::Removals;
use std::time::Duration;

const POLL_EVERY: Duration = Duration::from_secs(2);

impl SocketPath {
    /// Waits until one of `sockets` is removed or renamed. Returns immediately if one is already missing.
    pub async fn removed(sockets: &[&Self], world: &dyn World) {
        let watch = || Removals::watch(sockets.iter().map(|socket| socket.folder.as_path()));
        let mut events = watch();
        // Checked after the watch is set up, so that any later removal raises an event.
        while sockets.iter().all(|socket| socket.exists()) {
            events = match events {
                // Watch again, because the folder may have been replaced.
                Some(events) if events.next().await => watch(),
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
