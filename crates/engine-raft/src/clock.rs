//! The cluster's time. The leader steers it by the median of the voters' wall clocks, and the other nodes follow the leader.
//!
//! Between two rounds it runs with each node's uptime, so a new leader goes on where the last one was. A node that has just started
//! takes the time from one that knows it, and decides nothing until then.

use crate::{
    core::{Core, Route},
    messages::{ANY, Envelope, Rejection, Reply, Request},
    records::{decode, encode},
};
use futures_util::future::join_all;
use outrigger_kernel::Wall;
use outrigger_keyspace::clock::{Reading, STEP_GRACE_PERIOD};
use std::{collections::BTreeSet, io, sync::Arc, time::Duration};

/// The pause between two rounds, and that while the time is unknown.
const INTERVAL: Duration = Duration::from_secs(1);
const INTERVAL_AT_START: Duration = Duration::from_millis(100);
/// The fewest clocks that can outvote a wrong one.
const WITNESSES_MIN: usize = 3;
/// Clocks that are this close agree.
const AGREEMENT: Duration = Duration::from_millis(400);
/// How long a cluster that starts with clocks that disagree waits for another node to decide between them.
const TIE_TIMEOUT: Duration = Duration::from_secs(20);
/// Simulations cannot wait for minutes.
const GRACE_PERIOD: Duration = if cfg!(test) { Duration::from_secs(3) } else { STEP_GRACE_PERIOD };

/// The clocks of one node.
struct Clocks {
    wall: Reading,
    /// The cluster's time, if the node knows it.
    cluster: Option<Reading>,
}

/// The response of a node that is in no cluster yet, if `request` asks for its clock. That keeps a founder's wrong clock out.
#[must_use]
pub fn answer_with_clock(request: &[u8], wall: Wall) -> Option<Vec<u8>> {
    let asks = matches!(decode(request), Ok(Envelope { request: Request::Clock, .. }));
    asks.then(|| encode(&Reply::Clock { wall, cluster: None }))
}

pub(crate) fn reply(core: &Core) -> Reply {
    Reply::Clock { wall: core.world.wall(), cluster: core.machine.known_time() }
}

pub(crate) async fn keep_time(core: Arc<Core>) -> io::Result<()> {
    let time = &core.machine.time;
    let mut tied_since = None;
    loop {
        if let Some(reading) = leaders_time(&core).await {
            time.follow(reading);
        } else if let Some(median) = median_wall(&core).await {
            let now = core.world.mono();
            // If the tie lasts, the earlier clock counts, by which nothing stored expires too soon.
            if time.is_known()
                || median.uncertainty() <= AGREEMENT
                || now.since(*tied_since.get_or_insert(now)) >= TIE_TIMEOUT
            {
                time.steer(median, core.world.uptime(), GRACE_PERIOD);
            } else if tied_since == Some(now) {
                tracing::warn!(
                    "the clocks of the running nodes differ by {:.1?}; waiting for another node",
                    median.uncertainty()
                );
            }
        }
        core.world.sleep(if time.is_known() { INTERVAL } else { INTERVAL_AT_START }).await;
    }
}

async fn leaders_time(core: &Core) -> Option<Reading> {
    let Route::To { node, .. } = core.route() else { return None };
    let address = core.network.addresses().get(&node).cloned()?;
    clocks_at(core, &address).await?.cluster
}

/// Reads the wall clocks. Meanwhile it adopts the time of another node, if this one has none.
async fn median_wall(core: &Core) -> Option<Reading> {
    let time = &core.machine.time;
    let members = core.members();
    let is_formed = members.iter().filter(|member| member.is_voter).count() >= WITNESSES_MIN;

    // While a cluster forms, the nodes that are about to vote count too.
    let mut witnesses = BTreeSet::from_iter(
        members
            .iter()
            .filter(|member| member.is_voter || !is_formed)
            .map(|member| &*member.address),
    );
    if !is_formed {
        witnesses.extend(core.options.seeds.iter().map(String::as_str));
    }

    let mut walls = Vec::new();
    let answers = join_all(witnesses.iter().map(|address| clocks_at(core, address))).await;
    for clocks in answers.into_iter().flatten() {
        walls.push(clocks.wall);
        if let Some(reading) = clocks.cluster
            && !time.is_known()
        {
            time.follow(reading);
        }
    }

    if members.is_empty() {
        return None;
    }

    let median = Reading::median(&walls, if is_formed { witnesses.len() } else { walls.len() })?;
    if time.is_known() || median.uncertainty() <= AGREEMENT {
        return Some(median);
    }
    // At a start, a clock that is behind the last commit loses a tie.
    let floor = core.machine.last().time.minus(AGREEMENT);
    walls.retain(|wall| wall.latest(core.world.uptime()) >= floor);
    Reading::median(&walls, walls.len()).or(Some(median))
}

async fn clocks_at(core: &Core, address: &str) -> Option<Clocks> {
    if address == core.options.address {
        return Some(Clocks { wall: Reading::of(&*core.world), cluster: None });
    }

    let asked_at = core.world.uptime();
    let reading = |time| Reading::between(asked_at, time, core.world.uptime());
    let mut reply = core.network.call(address, ANY, 1, Request::Clock).await;
    if matches!(reply.as_ref().err().and_then(Rejection::of), Some(Rejection::NewerRequest(_))) {
        reply = core.network.call(address, ANY, 1, Request::Status).await;
    }

    match reply.ok()? {
        Reply::Clock { wall, cluster } => {
            Some(Clocks { wall: reading(wall), cluster: cluster.map(reading) })
        }
        Reply::Status { status } => Some(Clocks { wall: reading(status?.time), cluster: None }),
        _ => None,
    }
}
