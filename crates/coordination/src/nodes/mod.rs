//! Node membership: failure detection by heartbeats, and clock skew, among the nodes that share a key space.
//!
//! ```text
//!   registry --who is there--> Membership --heartbeat for each--> (the binary's sockets) --> the others
//!                                  |  ^---------hear-------------------------------------------'
//!                                  +--judge--> suspected: traffic goes elsewhere | trusted again: it comes back
//! ```
//!
//! | file | what |
//! |---|---|
//! | `detector.rs` | [`Detector`]: the failure detector, by phi accrual or by a timeout |
//! | `self_check.rs` | [`NodeFault`]: what a node knows to be wrong with itself |
//! | `skew.rs` | [`Skew`]: how far another clock is from ours |
//! | `heartbeat.rs` | [`Heartbeat`]: what travels |
//!
//! Pure machines: times come in, decisions go out; sending and sleeping is done elsewhere.
//!
//! **The invariant: suspicion is not death.** A suspected node is passed over while there is another one, and everything
//! that was its own stays its own. Only a socket without a listener, or a lease that has ended, takes something away.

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

/// How many heartbeats a node sends in one interval. Where there are more nodes, each hears it less often: so the cost of
/// each node does not grow with their number, and a silence is noticed later.
pub const SENT_PER_INTERVAL_MAX: usize = 16;

/// How nodes hear of each other.
#[derive(Clone, Copy, Debug, PartialEq)]
pub struct HeartbeatSettings {
    /// How often a node is heard.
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

/// A node, as the others know it.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeStatus {
    /// Its name.
    pub id: String,
    /// Its incarnation number, which grows with each start.
    pub incarnation: u64,
    /// Whether it is suspected of being away.
    pub suspected: bool,
    /// How often it was, since it is known here.
    pub suspicions: u64,
    /// How long it has been silent.
    pub silence: Duration,
    /// How far its clock is from ours, once that is known.
    pub skew: Option<Skew>,
}

/// A node is suspected, or is not any more.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct SuspicionChange {
    /// Who.
    pub id: String,
    /// Whether it is suspected now; else it was heard again.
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
    /// Its last heartbeat: when it says it was sent, and when it came.
    last: Option<(Wall, Wall)>,
}

/// What one node knows of the others.
#[derive(Debug)]
pub struct Membership {
    id: String,
    incarnation: u64,
    settings: HeartbeatSettings,
    peers: BTreeMap<String, Peer>,
    /// How often heartbeats were sent.
    sent: usize,
    clock_check: ClockCheck,
    /// When this node was last known to be heard by another.
    heard_by: Mono,
    fault: Option<NodeFault>,
    faults: u64,
    suspicions: u64,
}

impl Membership {
    /// Of a node that knows no other yet.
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

    /// Who is there, by name and incarnation, this node included. Those who are new get the time of one silence to be heard;
    /// those with incarnation 0 send no heartbeats and are not judged.
    pub fn follow<'a>(&mut self, nodes: impl IntoIterator<Item = (&'a str, u64)>, now: Mono) {
        let mut before = std::mem::take(&mut self.peers);
        if before.is_empty() {
            self.clock_check.rest();
            self.heard_by = now;
        }
        for (id, incarnation) in nodes {
            if id == self.id {
                self.incarnation = incarnation;
            } else if incarnation > 0 {
                let known = before.remove(id).filter(|peer| peer.incarnation == incarnation);
                let new = || Peer {
                    incarnation,
                    detector: Detector::new(self.settings.detection, now),
                    suspected: false,
                    suspicions: 0,
                    exchanges: Exchanges::default(),
                    last: None,
                };
                self.peers.insert(id.to_owned(), known.unwrap_or_else(new));
            }
        }
        let rounds = self.rounds();
        self.peers.values_mut().for_each(|peer| peer.detector.expect_rarer(rounds, now));
    }

    /// In how many rounds the others are sent a heartbeat, some at each interval.
    fn rounds(&self) -> u32 {
        u32::try_from(self.peers.len().div_ceil(SENT_PER_INTERVAL_MAX)).unwrap_or(u32::MAX).max(1)
    }

    /// Whether there is no other node: nothing is to be sent.
    #[must_use]
    pub fn is_alone(&self) -> bool {
        self.peers.is_empty()
    }

    /// How long until the next look: one interval, or less while a heartbeat is late.
    #[must_use]
    pub fn next_look(&self, now: Mono) -> Duration {
        let late = |peer: &Peer| {
            !peer.suspected && peer.detector.silence(now) > self.settings.interval * 5 / 4
        };
        let part = if self.rounds() == 1 && self.peers.values().any(late) { 4 } else { 1 };
        self.settings.interval / part
    }

    /// What is to be sent now, and to whom.
    #[must_use]
    pub fn heartbeats(&mut self, wall: Wall) -> Vec<(String, Heartbeat)> {
        let to = |(id, peer): (&String, &Peer)| {
            let (heard, came) = peer.last.unwrap_or_default();
            let heartbeat = Heartbeat {
                from: self.id.clone(),
                incarnation: self.incarnation,
                sent: wall.0,
                heard: heard.0,
                came: came.0,
            };
            (id.clone(), heartbeat)
        };
        let (rounds, round) = (self.rounds() as usize, self.sent);
        self.sent = self.sent.wrapping_add(1);
        self.peers.iter().skip(round % rounds).step_by(rounds).map(to).collect()
    }

    /// A heartbeat has come. One of an unknown node, or of an earlier incarnation, says nothing.
    pub fn hear(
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
        peer.detector.heard(now);
        peer.last = Some((Wall(heartbeat.sent), wall));
        if let Some((sent, came)) = heartbeat.answers() {
            peer.exchanges.learn(Exchange { sent, came, left: Wall(heartbeat.sent), back: wall });
            // A node that goes on answering the same old heartbeat hears nothing new.
            if wall.since(sent) < self.settings.interval * 3 * rounds {
                self.heard_by = now;
            }
        }
        let again = std::mem::take(&mut peer.suspected);
        again.then(|| SuspicionChange { id: heartbeat.from.clone(), suspected: false, silence })
    }

    /// Looks at itself first, then at the others: a node that was away itself suspects no other. Answers which are suspected from
    /// now on.
    pub fn judge(&mut self, wall: Wall, now: Mono) -> Vec<SuspicionChange> {
        let fault = self.clock_check.check(wall, now);
        match fault {
            Some(NodeFault::Paused(_)) => {
                self.peers.values_mut().for_each(|peer| peer.detector.excuse(now));
                self.heard_by = now;
            }
            Some(NodeFault::ClockJumped(_)) => {
                self.peers.values_mut().for_each(|peer| peer.exchanges.forget());
            }
            _ => {}
        }
        let fault = fault.or_else(|| self.unheard(now));
        let new =
            fault.is_some_and(|fault| self.fault.is_none_or(|old| old.name() != fault.name()));
        self.faults += u64::from(new);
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

    /// Whether others speak and none of them hears this node, or all of several fell silent at once. With one other node
    /// that is silent, it cannot be told whose fault it is.
    fn unheard(&self, now: Mono) -> Option<NodeFault> {
        let since = now.since(self.heard_by);
        let speaks = |peer: &Peer| !peer.suspected && peer.last.is_some();
        let others = self.peers.len() > 1 || self.peers.values().any(speaks);
        (others && since > self.settings.interval * 4 * self.rounds())
            .then_some(NodeFault::Unheard(since))
    }

    /// What was wrong with this node itself when it looked last.
    #[must_use]
    pub fn fault(&self) -> Option<NodeFault> {
        self.fault
    }

    /// How often something began to be wrong with it.
    #[must_use]
    pub fn faults(&self) -> u64 {
        self.faults
    }

    /// How often another node fell silent, those included that are gone by now.
    #[must_use]
    pub fn suspicions(&self) -> u64 {
        self.suspicions
    }

    /// This node's own incarnation; 0 before it is known.
    #[must_use]
    pub fn incarnation(&self) -> u64 {
        self.incarnation
    }

    /// How far the clocks of the others are from ours, by the one in the middle.
    #[must_use]
    pub fn skew(&self) -> Option<Skew> {
        median(self.peers.values().filter_map(|peer| peer.exchanges.skew()))
    }

    /// The others, by name.
    #[must_use]
    pub fn nodes(&self, now: Mono) -> Vec<NodeStatus> {
        let standing = |(id, peer): (&String, &Peer)| NodeStatus {
            id: id.clone(),
            incarnation: peer.incarnation,
            suspected: peer.suspected,
            suspicions: peer.suspicions,
            silence: peer.detector.silence(now),
            skew: peer.exchanges.skew(),
        };
        self.peers.iter().map(standing).collect()
    }
}
