//! Detects when an app is ready, and on which port. A known port is polled until it accepts a connection; an unknown one is
//! found among the ports that the app's processes listen on.

use outrigger_kernel::{Mono, World, whole_nanos};
use outrigger_platform::{self as platform, ProcessSummary};
use std::time::Duration;
use tokio::net::TcpStream;

/// Bounds of the polling interval. It starts short, since a user is waiting, and grows, since an app that is not
/// listening yet may never listen.
const PAUSE_MIN: Duration = Duration::from_millis(10);
const PAUSE_MAX: Duration = Duration::from_secs(1);
/// After this time, the interval for an unknown port grows up to `PAUSE_LATE`.
const EARLY: Duration = Duration::from_secs(30);
const PAUSE_LATE: Duration = Duration::from_secs(10);
/// Intervals of this length or more are aligned across apps.
const PAUSE_SHARED: Duration = Duration::from_millis(500);

/// The maximum number of port scans skipped in a row, and the number of unchanged summaries before any is skipped.
const SKIPPED_MAX: u32 = 4;
const UNCHANGED_MIN: u32 = 2;

/// Tracks changes of an app's process tree, to skip port scans.
#[derive(Default)]
struct ProcessWatch {
    summary: Option<ProcessSummary>,
    /// How many summaries in a row were the same.
    unchanged: u32,
    skipped: u32,
}

impl ProcessWatch {
    /// Whether to scan the ports now. Scans continue for a while after a change, since `listen` follows `socket` later.
    fn should_scan(&mut self, root: i32) -> bool {
        let summary = platform::summary(root);
        let same = summary.is_some() && summary == self.summary;
        self.unchanged = if same { self.unchanged.saturating_add(1) } else { 0 };
        self.summary = summary;
        self.skipped = if self.unchanged <= UNCHANGED_MIN || self.skipped >= SKIPPED_MAX {
            0
        } else {
            self.skipped + 1
        };
        self.skipped == 0
    }
}

/// The time until the next poll, about `pause` from now. Long pauses end at the same instants for all apps, so that ten
/// apps that never listen wake the process once, not ten times.
fn until_next_poll(now: Mono, pause: Duration) -> Duration {
    let period = whole_nanos(pause);
    if pause < PAUSE_SHARED {
        return pause;
    }
    let wished = now.0.saturating_add(period / 2);
    wished.checked_next_multiple_of(period).map_or(pause, |at| Duration::from_nanos(at - now.0))
}

/// Which port to wait for.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum AppPort {
    /// A configured host and port.
    Known {
        /// The host.
        host: String,
        /// The port.
        port: u16,
    },
    /// The first that the process or one of its descendants starts to listen on.
    Found {
        /// The process.
        root: i32,
    },
}

/// Waits until the app accepts connections, and returns the port. Has no timeout: race it with the app's exit.
pub async fn wait_for_port(wanted: &AppPort, world: &dyn World) -> u16 {
    let began = world.mono();
    let mut pause = PAUSE_MIN;
    let mut watch = ProcessWatch::default();
    loop {
        match wanted {
            AppPort::Known { host, port } => {
                if TcpStream::connect((host.as_str(), *port)).await.is_ok() {
                    return *port;
                }
            }
            AppPort::Found { root } if pause > PAUSE_MAX || watch.should_scan(*root) => {
                if let Some(port) = platform::tree_ports(*root).await.first() {
                    return *port;
                }
            }
            AppPort::Found { .. } => {}
        }
        world.sleep(until_next_poll(world.mono(), pause)).await;

        let longest = match wanted {
            // The app is expected to listen on a configured port, and connecting is cheap.
            AppPort::Known { .. } => PAUSE_MAX / 2,
            AppPort::Found { .. } if world.mono().since(began) < EARLY => PAUSE_MAX,
            AppPort::Found { .. } => PAUSE_LATE,
        };
        pause = (pause * 3 / 2).min(longest);
    }
}

#[cfg(test)]
mod tests {
    use super::until_next_poll;
    use outrigger_kernel::Mono;
    use std::time::Duration;

    #[test]
    fn long_pauses_end_together() {
        let second = Duration::from_secs(1);
        for at_ms in [0, 1, 499, 500, 501, 999, 1_000, 12_345] {
            let now = Mono(at_ms * 1_000_000);
            let pause = until_next_poll(now, second);
            assert!((second / 2..second * 3 / 2).contains(&pause), "{at_ms}: {pause:?}");
            assert_eq!((now.0 + u64::try_from(pause.as_nanos()).unwrap()) % 1_000_000_000, 0);
            let short = Duration::from_millis(10);
            assert_eq!(until_next_poll(now, short), short);
        }
    }
}
