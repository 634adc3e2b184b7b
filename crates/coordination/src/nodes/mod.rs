//! Node membership: failure detection by heartbeats, and clock skew, among the nodes that share a key space.
//!
//! ```text
//!   registry --known nodes---> Membership --heartbeat for each--> (the runtime's sockets) --> the others
//!                                  |  ^--------receive-----------------------------------------'
//!                                  +--check--> suspected: traffic goes elsewhere | trusted again: it comes back
//! ```
//!
//! | file | what |
//! |---|---|
//! | `detector.rs` | [`Detector`]: the failure detector, by phi accrual or by a timeout |
//! | `self_check.rs` | [`NodeFault`]: faults that a node detects in itself |
//! | `skew.rs` | [`Skew`]: the offset of another node's clock |
//! | `heartbeat.rs` | [`Heartbeat`]: the wire message |
//!
//! These are pure state machines: they are given the time and return decisions; the caller sends and sleeps.
//!
//! **The invariant: suspicion is not death.** A suspected node is skipped while another one is available, and keeps
//! everything that it owns. Only a socket without a listener, an expired lease, or a silence as long as one, revokes
//! anything.

mod detector;
mod heartbeat;
mod self_check;
mod skew;
#[cfg(test)]
mod tests;

pub use detector::{Accrual, Detection, Detector};
pub use heartbeat::{HEARTBEAT_BYTES_MAX, Heartbeat};
pub use self_check::{ClockCheck, NodeFault};
pub use skew::{Exchange, Exchanges, Skew, median};

use outrigger_kernel::{Mono, Wall};
use std::{collections::BTreeMap, time::Duration};

/// Most heartbeats that a node sends in one interval. With more nodes, each receives its heartbeats less often: the
/// cost per node does not grow with their number, and a failure is detected later.
pub const SENT_PER_INTERVAL_MAX: usize = 16;

/// How long a suspected node is silent before others stop waiting for it.
pub const GIVE_UP_AFTER: Duration = Duration::from_secs(5);

/// The settings of heartbeats and failure detection.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HeartbeatSettings {
    /// The time between two heartbeats.
    pub interval: Duration,
    /// Which failure detector is used.
    pub detection: Detection,
}

impl Default for HeartbeatSettings {
    /// Once a second, with the phi accrual detector.
    fn default() -> Self {
        let interval = Duration::from_secs(1);
        Self { interval, detection: Detection::Accrual(Accrual::every(interval)) }
    }
}

/// The status of another node, as seen from this one.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeStatus {
    /// Its id.
    pub id: String,
    /// Its incarnation number, which grows with each start.
    pub incarnation: u64,
    /// Whether it is suspected of having failed.
    pub suspected: bool,
    /// How often it has been suspected since it became known here.
    pub suspicions: u64,
    /// The time since its last heartbeat.
    pub silence: Duration,
    /// The offset of its clock from this node's, once measured.
    pub skew: Option<Skew>,
}

impl NodeStatus {
    /// Whether it is suspected, and has sent no heartbeat for `time`. The silence alone says little, since heartbeats are rarer among
    /// many nodes.
    #[must_use]
    pub fn is_silent_for(&self, time: Duration) -> bool {
        self.suspected && self.silence >= time
    }
}

/// A node became suspected, or recovered.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspicionChange {
    /// The node's id.
    pub id: String,
    /// True if it is now suspected; false if its heartbeats have resumed.
    pub suspected: bool,
    /// How long it has been, or was, silent.
    pub silence: Duration,
}

#[derive(Debug)]
struct Peer {
    incarnation: u64,
    detector: Detector,
    suspected: bool,
    suspicions: u64,
    exchanges: Exchanges,
    /// Its last heartbeat: when it was sent (by its clock), and when it arrived.
    last: Option<(Wall, Wall)>,
}

/// One node's view of the other nodes.
#[derive(Debug)]
pub struct Membership {
    id: String,
    incarnation: u64,
    settings: HeartbeatSettings,
    peers: BTreeMap<String, Peer>,
    /// How many rounds of heartbeats were sent.
    sent: usize,
    clock_check: ClockCheck,
    /// When another node last confirmed that it receives this node's heartbeats.
    heard_by: Mono,
    fault: Option<NodeFault>,
    faults: u64,
    suspicions: u64,
}

impl Membership {
    /// The membership of the node `id`, which knows no other node yet.
    #[must_use]
    pub fn new(id: &str, settings: HeartbeatSettings) -> Self {
        Self {
            id: id.to_owned(),
            incarnation: 0,
            settings,
            peers: BTreeMap::new(),
            sent: 0,
            clock_check: ClockCheck::new(settings.interval),
            heard_by: Mono::default(),
            fault: None,
            faults: 0,
            suspicions: 0,
        }
    }

    /// Sets the known nodes, by id and incarnation, this node included. The silence of a new node counts from `now`;
    /// nodes with incarnation 0 send no heartbeats and are not monitored.
    pub fn set_nodes<'a>(&mut self, nodes: impl IntoIterator<Item = (&'a str, u64)>, now: Mono) {
        let mut before = std::mem::take(&mut self.peers);
        if before.is_empty() {
            self.clock_check.reset();
            self.heard_by = now;
        }

        for (id, incarnation) in nodes {
            if id == self.id {
                self.incarnation = incarnation;
            } else if incarnation > 0 {
                let existing = before.remove(id).filter(|peer| peer.incarnation == incarnation);
                let new = || Peer {
                    incarnation,
                    detector: Detector::new(self.settings.detection, now),
                    suspected: false,
                    suspicions: 0,
                    exchanges: Exchanges::default(),
                    last: None,
                };
                self.peers.insert(id.to_owned(), existing.unwrap_or_else(new));
            }
        }
        let rounds = self.rounds();
        self.peers.values_mut().for_each(|peer| peer.detector.expect_rarer(rounds, now));
    }

    /// How many intervals it takes to send every peer a heartbeat.
    fn rounds(&self) -> u32 {
        u32::try_from(self.peers.len().div_ceil(SENT_PER_INTERVAL_MAX)).unwrap_or(u32::MAX).max(1)
    }

    /// Whether there is no other node: nothing is to be sent.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.peers.is_empty()
    }

    /// The time until the next check: one interval, or less while a heartbeat is late.
    #[must_use]
    pub fn next_check(&self, now: Mono) -> Duration {
        let late = |peer: &Peer| {
            !peer.suspected && peer.detector.silence(now) > self.settings.interval * 5 / 4
        };
        let part = if self.rounds() == 1 && self.peers.values().any(late) { 4 } else { 1 };
        self.settings.interval / part
    }

    /// The heartbeats to send now, each with its receiver.
    #[must_use]
    pub fn heartbeats(&mut self, wall: Wall) -> Vec<(String, Heartbeat)> {
        let to = |(id, peer): (&String, &Peer)| {
            let (sent, received) = peer.last.unwrap_or_default();
            let heartbeat = Heartbeat {
                from: self.id.clone(),
                incarnation: self.incarnation,
                sent: wall.0,
                echo_sent: sent.0,
                echo_received: received.0,
            };
            (id.clone(), heartbeat)
        };

        let rounds = self.rounds() as usize;
        let round = self.sent;
        self.sent = self.sent.wrapping_add(1);
        self.peers.iter().skip(round % rounds).step_by(rounds).map(to).collect()
    }

    /// Processes a received heartbeat. One from an unknown node or another incarnation is ignored.
    pub fn receive(
        &mut self,
        heartbeat: &Heartbeat,
        wall: Wall,
        now: Mono,
    ) -> Option<SuspicionChange> {
        let rounds = self.rounds();
        let peer = self.peers.get_mut(&heartbeat.from)?;
        if heartbeat.incarnation != peer.incarnation {
            return None;
        }

        let silence = peer.detector.silence(now);
        peer.detector.record_heartbeat(now);
        peer.last = Some((Wall(heartbeat.sent), wall));
        if let Some((sent, came)) = heartbeat.echo() {
            peer.exchanges.record(Exchange { sent, came, left: Wall(heartbeat.sent), back: wall });
            // A node that keeps echoing the same old heartbeat does not receive the new ones.
            if wall.since(sent) < self.settings.interval * 3 * rounds {
                self.heard_by = now;
            }
        }
        let recovered = std::mem::take(&mut peer.suspected);
        recovered.then(|| SuspicionChange { id: heartbeat.from.clone(), suspected: false, silence })
    }

    /// Checks this node first, then the others: a node that was paused itself suspects no other. Returns the newly
    /// suspected nodes.
    pub fn check(&mut self, wall: Wall, now: Mono) -> Vec<SuspicionChange> {
        let fault = self.clock_check.check(wall, now);
        match fault {
            Some(NodeFault::Paused(_)) => {
                self.peers.values_mut().for_each(|peer| peer.detector.reset_silence(now));
                self.heard_by = now;
            }
            Some(NodeFault::ClockJumped(_)) => {
                self.peers.values_mut().for_each(|peer| peer.exchanges.forget());
            }
            _ => {}
        }

        let fault = fault.or_else(|| self.unheard(now));
        let is_new =
            fault.is_some_and(|fault| self.fault.is_none_or(|old| old.name() != fault.name()));
        if is_new {
            self.faults += 1;
        }
        self.fault = fault;

        let mut changes = Vec::new();
        for (id, peer) in &mut self.peers {
            if !peer.suspected && peer.detector.is_suspect(now) {
                peer.suspected = true;
                peer.suspicions += 1;
                self.suspicions += 1;
                let silence = peer.detector.silence(now);
                changes.push(SuspicionChange { id: id.clone(), suspected: true, silence });
            }
        }
        changes
    }

    /// Detects isolation: other nodes send heartbeats but none receives this node's, or several all fell silent at
    /// once. With a single silent peer, it is unknown which side has failed.
    fn unheard(&self, now: Mono) -> Option<NodeFault> {
        let since = now.since(self.heard_by);
        let is_sending = |peer: &Peer| !peer.suspected && peer.last.is_some();
        let others = self.peers.len() > 1 || self.peers.values().any(is_sending);
        (others && since > self.settings.interval * 4 * self.rounds())
            .then_some(NodeFault::Unheard(since))
    }

    /// The fault of this node itself at the last check.
    #[must_use]
    pub fn fault(&self) -> Option<NodeFault> {
        self.fault
    }

    /// How often a fault of this node began.
    #[must_use]
    pub fn faults(&self) -> u64 {
        self.faults
    }

    /// How often another node became suspected, including nodes that have left since.
    #[must_use]
    pub fn suspicions(&self) -> u64 {
        self.suspicions
    }

    /// This node's own incarnation; 0 before it is known.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// The median offset of the other nodes' clocks from this node's.
    #[must_use]
    pub fn skew(&self) -> Option<Skew> {
        median(self.peers.values().filter_map(|peer| peer.exchanges.skew()))
    }

    /// The status of the other nodes, ordered by id.
    #[must_use]
    pub fn nodes(&self, now: Mono) -> Vec<NodeStatus> {
        let status = |(id, peer): (&String, &Peer)| NodeStatus {
            id: id.clone(),
            incarnation: peer.incarnation,
            suspected: peer.suspected,
            suspicions: peer.suspicions,
            silence: peer.detector.silence(now),
            skew: peer.exchanges.skew(),
        };
        self.peers.iter().map(status).collect()
    }
}
