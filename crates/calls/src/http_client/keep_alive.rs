//! HTTP/2 keep-alive: detects a dead peer with PING frames.
//!
//! ```text
//!   calls under way, nothing heard for `after` --PING--> answered: all is well, asked again after `again`
//!                                                 |
//!                                                 +----- no answer within `within`: the connection is given up
//! ```
//!
//! A machine that loses its power, or a network that is cut, says nothing: a connection to it stays open for as long as
//! nothing is written, and for many minutes after that. A process that is stuck even has a kernel that goes on answering
//! for it. So, while calls are under way and only then, a silent peer is pinged. Calls on a connection that is given up
//! end at once, and the next ones go elsewhere.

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
    /// After how much idle time, while calls are under way.
    pub(crate) after: Duration,
    /// How long the answer may take.
    pub(crate) within: Duration,
    /// After how much idle time the next time, when it answered.
    pub(crate) again: Duration,
}

impl KeepAlive {
    /// For runtimes of other hosts: ten seconds at most until one that has vanished is noticed.
    pub(crate) const PEER: Self = Self {
        after: Duration::from_secs(5),
        within: Duration::from_secs(5),
        again: Duration::from_secs(5),
    };
    /// For all others. Servers of gRPC hang up on those who ask more often than every five minutes.
    pub(crate) const OUTSIDE: Self = Self {
        after: Duration::from_secs(10),
        within: Duration::from_secs(10),
        again: Duration::from_secs(310),
    };
}

/// What is under way on a connection.
#[derive(Debug)]
pub(super) struct Activity {
    pub(super) streams: AtomicUsize,
    pub(super) traffic: Arc<Traffic>,
    /// Notified when the first of several calls begins.
    pub(super) busy: Notify,
}

/// Returns when the peer does not answer any more.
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
            // After a long rest it may have gone; the call that ends the rest should not be the one to find out.
            let rested = world.mono().since(idle) >= settings.after;
            wait = if rested { Duration::ZERO } else { settings.after };
        }
        let heard = activity.traffic.read();
        world.sleep(wait).await;
        if activity.traffic.read() != heard {
            wait = settings.after;
            continue;
        }
        if activity.streams.load(Ordering::Acquire) == 0 {
            continue;
        }
        match ask(activity, &mut pings, settings.within, world).await {
            Ok(true) => wait = settings.again,
            Ok(false) => return,
            // The connection has ended, and says so itself.
            Err(_) => return std::future::pending().await,
        }
    }
}

/// Whether there is an answer. One that is slow because so much else comes is not missed.
async fn ask(
    activity: &Activity,
    pings: &mut PingPong,
    limit: Duration,
    world: &dyn World,
) -> Result<bool, h2::Error> {
    let mut asked = pin!(pings.ping(Ping::opaque()));
    loop {
        let heard = activity.traffic.read();
        match within(world, Deadline::after(world, limit), asked.as_mut()).await {
            Ok(answered) => return answered.map(|_| true),
            Err(_) if activity.traffic.read() == heard => return Ok(false),
            Err(_) => {}
        }
    }
}
