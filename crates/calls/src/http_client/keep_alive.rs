//! HTTP/2 keep-alive: detects a dead peer with PING frames.
//!
//! ```text
//!   calls in flight, idle for `after` ------PING--> answered: alive, pinged again after `again`
//!                                                 |
//!                                                 +----- no answer within `within`: the connection is closed
//! ```
//!
//! A machine that loses power, or a cut network, sends nothing: a connection to it stays open as long as nothing is
//! written, and for many minutes after that. The kernel of a hung process even keeps acknowledging data. So a silent
//! peer is pinged, but only while calls are in flight. Calls on a connection that is closed this way fail at once, and
//! the next ones go elsewhere.
//!
//! This judges one connection. Its peer may be any server, which sends no heartbeats.

use super::stream::Traffic;
use h2::{Ping, PingPong};
use outrigger_kernel::{Deadline, World, within};
use std::{
    pin::pin,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
    time::Duration,
};
use tokio::sync::Notify;

/// When an idle connection is pinged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct KeepAlive {
    /// The idle time before a ping, while calls are in flight.
    pub(crate) after: Duration,
    /// The timeout of a ping.
    pub(crate) within: Duration,
    /// The idle time before the next ping, after one was answered.
    pub(crate) again: Duration,
}

impl KeepAlive {
    /// For runtimes of other hosts: a vanished one is detected within ten seconds.
    pub(crate) const PEER: Self = Self {
        after: Duration::from_millis(2_500),
        within: Duration::from_secs(5),
        again: Duration::from_millis(2_500),
    };
    /// For external services. gRPC servers disconnect clients that ping more often than every five minutes.
    pub(crate) const OUTSIDE: Self = Self {
        after: Duration::from_secs(10),
        within: Duration::from_secs(10),
        again: Duration::from_secs(310),
    };
}

/// The open streams and the traffic of a connection.
#[derive(Debug)]
pub(super) struct Activity {
    pub(super) streams: AtomicUsize,
    pub(super) traffic: Arc<Traffic>,
    /// Notified when the number of streams rises from zero.
    pub(super) busy: Notify,
}

/// Returns when the peer no longer answers pings.
pub(super) async fn until_dead(
    activity: &Activity,
    mut pings: PingPong,
    settings: KeepAlive,
    world: &dyn World,
) {
    let mut wait = settings.after;
    loop {
        if activity.streams.load(Ordering::Acquire) == 0 {
            let idle = world.mono();
            activity.busy.notified().await;
            // After a long idle period the peer may be gone; ping at once, so that the new call does not wait to find
            // out.
            let was_long_idle = world.mono().since(idle) >= settings.after;
            wait = if was_long_idle { Duration::ZERO } else { settings.after };
        }

        let bytes_read = activity.traffic.read();
        world.sleep(wait).await;
        if activity.traffic.read() != bytes_read {
            wait = settings.after;
            continue;
        }
        if activity.streams.load(Ordering::Acquire) == 0 {
            continue;
        }

        match ping_peer(activity, &mut pings, settings.within, world).await {
            Ok(true) => wait = settings.again,
            Ok(false) => return,
            // The connection has ended, which its driver reports.
            Err(_) => return std::future::pending().await,
        }
    }
}

/// Pings the peer and returns whether it answered. The timeout restarts while other data arrives.
async fn ping_peer(
    activity: &Activity,
    pings: &mut PingPong,
    limit: Duration,
    world: &dyn World,
) -> Result<bool, h2::Error> {
    let mut pong = pin!(pings.ping(Ping::opaque()));
    loop {
        let bytes_read = activity.traffic.read();
        match within(world, Deadline::after(world, limit), pong.as_mut()).await {
            Ok(answered) => return answered.map(|_| true),
            Err(_) if activity.traffic.read() == bytes_read => return Ok(false),
            Err(_) => {}
        }
    }
}
