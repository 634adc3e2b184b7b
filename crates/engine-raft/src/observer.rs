//! What a node finds out about the others by asking for their status, and the status that it reports itself.

use crate::{
    core::{Core, Route},
    messages::{Health, Member, NodeStatus, Rejection, Reply, Request},
    unavailable::{Exclusion, NoMajority},
};
use futures_util::future::join_all;
use outrigger_kernel::{Mono, whole_micros, whole_millis};
use parking_lot::Mutex;
use std::{
    collections::BTreeMap,
    io,
    sync::{Arc, atomic::Ordering},
};

/// What is seen in this many rounds in a row counts as lasting. Reports of one event differ for up to two rounds.
pub(crate) const LASTING_ROUNDS: u64 = 4;
/// After this many rounds without reaching its leader, a node fails requests. The leader has had time to give way.
const CUT_OFF_ROUNDS: u64 = 7;
/// For how many election timeouts a forwarded commit that failed counts against the leader: until the next attempt has ended.
const FAILED_COMMIT_TIMEOUTS: u32 = 6;
/// A disk is stalled when a write of the log takes more than this many election timeouts.
const STALLED_TIMEOUTS: u32 = 2;

pub(crate) struct Observer {
    core: Arc<Core>,
    observations: Mutex<Observations>,
}

/// What a node has seen of the others.
#[derive(Default)]
struct Observations {
    /// How many rounds have ended since this node started.
    rounds: u64,
    /// The other members, by id.
    peers: BTreeMap<u64, ObservedPeer>,
    /// The last forwarded commit, if it got no answer.
    failed_commit: Option<FailedCommit>,
    missed_leader: MissedLeader,
    /// Whether this node's disk was full or stalled in the last round.
    has_bad_disk: bool,
    /// Why nodes that answered in the last round do not work with this one.
    exclusion: Option<Exclusion>,
}

impl Observations {
    /// Whether a voter among the `others` is full, and those that are known to have room make no majority with this node.
    fn are_too_many_full(&self, others: &[Member]) -> bool {
        let mut voters = 0;
        let mut with_room = 0;
        let mut is_any_full = false;
        for member in others.iter().filter(|member| member.is_voter) {
            voters += 1;
            match self.peers.get(&member.node).and_then(|peer| peer.status.as_ref()) {
                Some(status) if status.is_full => is_any_full = true,
                Some(_) => with_room += 1,
                None => {}
            }
        }
        is_any_full && with_room * 2 < voters
    }
}

/// A commit that the leader of `term` has not answered.
#[derive(Clone, Copy)]
struct FailedCommit {
    term: u64,
    at: Mono,
}

/// For how many rounds in a row the leader of a term was not reached.
#[derive(Clone, Copy, Default)]
struct MissedLeader {
    term: u64,
    rounds: u64,
}

impl MissedLeader {
    fn rounds_in(self, term: u64) -> u64 {
        if self.term == term { self.rounds } else { 0 }
    }
}

#[derive(Default)]
struct ObservedPeer {
    /// Its last status, until its silence is lasting.
    status: Option<NodeStatus>,
    /// For how many rounds in a row it was not reached.
    missed_rounds: u64,
}

impl Observer {
    pub(crate) fn new(core: Arc<Core>) -> Self {
        Self { core, observations: Mutex::default() }
    }

    /// This node's status. Queries the disk.
    pub(crate) fn node_status(&self) -> NodeStatus {
        let metrics = self.core.metrics();
        let sync_time = self.core.machine.log.state().sync_time;
        let last = self.core.machine.log.state().contents.last();
        NodeStatus {
            cluster: self.core.network.cluster,
            node: self.core.id,
            leader: match self.core.route() {
                Route::Here { .. } => Some(self.core.id),
                Route::To { node, .. } => Some(node),
                Route::Election | Route::NoMajority => None,
            },
            term: metrics.current_term,
            last_entry: last.map_or((0, 0), |id| (id.term, id.index)),
            revision: self.core.machine.last().revision,
            time: self.core.world.wall(),
            sync_us: whole_micros(sync_time),
            free_bytes: self.core.machine.map.free_bytes(),
            is_full: self.core.is_full(),
            members: self.core.members(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            health: self.health(),
        }
    }

    /// Each member with its last status; without one if it has not answered this node for a while.
    pub(crate) fn member_statuses(&self) -> Vec<(Member, Option<NodeStatus>)> {
        let own_status = self.node_status();
        let observations = self.observations.lock();
        let status_of = |node: u64| match observations.peers.get(&node) {
            _ if node == self.core.id => Some(own_status.clone()),
            peer => peer?.status.clone(),
        };
        own_status.members.iter().map(|member| (member.clone(), status_of(member.node))).collect()
    }

    /// The last statuses of the nodes that were reached in the last round.
    pub(crate) fn reached_statuses(&self) -> Vec<NodeStatus> {
        let observations = self.observations.lock();
        let reached = observations.peers.values().filter(|peer| peer.missed_rounds == 0);
        reached.filter_map(|peer| peer.status.clone()).collect()
    }

    /// Why requests are refused on [`Route::NoMajority`].
    pub(crate) fn no_majority(&self) -> NoMajority {
        NoMajority { exclusion: self.observations.lock().exclusion.clone() }
    }

    /// Whether this node's disk was full or stalled in the last round.
    pub(crate) fn has_bad_disk(&self) -> bool {
        self.observations.lock().has_bad_disk
    }

    /// Records whether the leader of `term` has answered a forwarded commit.
    pub(crate) fn note_forwarded(&self, term: u64, is_answered: bool) {
        self.observations.lock().failed_commit = if is_answered {
            None
        } else {
            Some(FailedCommit { term, at: self.core.world.mono() })
        };
    }

    /// Whether this node's requests do not get through to the leader of `term`, whatever it hears from it.
    pub(crate) fn is_cut_off(&self, term: u64) -> bool {
        self.observations.lock().missed_leader.rounds_in(term) >= CUT_OFF_ROUNDS
    }

    fn health(&self) -> Health {
        let waits = self.core.machine.log.waits();
        let wait = waits.current.max(waits.last);
        let is_stalled = wait > self.core.options.election_timeout * STALLED_TIMEOUTS;

        let is_linked = |peer: &ObservedPeer| {
            let reaches_back = |health: &Health| {
                health.stall_ms.is_none()
                    && health.missed.iter().all(|(node, _)| *node != self.core.id)
            };
            peer.missed_rounds == 0
                && peer.status.as_ref().is_some_and(|status| reaches_back(&status.health))
        };

        let observations = self.observations.lock();
        let peers = || observations.peers.iter();
        Health {
            knows_links: observations.rounds >= LASTING_ROUNDS,
            missed: peers()
                .filter(|(_, peer)| peer.missed_rounds > 0)
                .map(|(node, peer)| (*node, peer.missed_rounds))
                .collect(),
            linked: peers().filter(|(_, peer)| is_linked(peer)).map(|(node, _)| *node).collect(),
            stall_ms: is_stalled.then(|| whole_millis(wait)),
        }
    }

    /// One round: asks all other members for their status.
    pub(crate) async fn probe(&self) {
        let mut others = self.core.members();
        others.retain(|member| member.node != self.core.id);
        let ask = async |node: u64| {
            let reply = self.core.network.peer(node).call_within(1, Request::Status).await?;
            let Reply::Status { status: Some(status) } = reply else {
                return Err(io::ErrorKind::InvalidData.into());
            };
            Ok(status)
        };

        let replies = join_all(others.iter().map(|member| ask(member.node))).await;
        let exclusion = self.exclusion(&others, &replies);
        let statuses = replies.into_iter().map(Result::ok);
        // Before the observations are locked, since `health` locks them too.
        let has_bad_disk = self.core.is_full() || self.health().stall_ms.is_some();

        let metrics = self.core.metrics();
        let now = self.core.world.mono();
        let term = metrics.current_term;
        let leader = metrics.current_leader;

        // A leader that tells its status, but does not answer commits, counts as not reached.
        let mut observations = self.observations.lock();
        let commits_fail = observations.failed_commit.is_some_and(|failed| {
            failed.term == term
                && now.since(failed.at)
                    < self.core.options.election_timeout * FAILED_COMMIT_TIMEOUTS
        });

        observations.peers.retain(|node, _| others.iter().any(|member| member.node == *node));
        for (member, status) in others.iter().zip(statuses) {
            let is_missed = status.is_none() || (commits_fail && leader == Some(member.node));
            let peer = observations.peers.entry(member.node).or_default();
            peer.missed_rounds = if is_missed { peer.missed_rounds + 1 } else { 0 };
            if status.is_some() || peer.missed_rounds >= LASTING_ROUNDS {
                peer.status = status;
            }
        }

        // Rounds that a node missed before its term began do not count against it as the leader.
        let missed = leader
            .and_then(|node| observations.peers.get(&node))
            .map_or(0, |peer| peer.missed_rounds);
        let rounds = missed.min(observations.missed_leader.rounds_in(term) + 1);
        observations.missed_leader = MissedLeader { term, rounds };
        observations.rounds += 1;
        observations.has_bad_disk = has_bad_disk;
        observations.exclusion = exclusion;

        // The leader refuses commits before a majority runs out of room.
        let are_others_full = observations.are_too_many_full(&others);
        self.core.machine.are_others_full.store(are_others_full, Ordering::Relaxed);
    }

    /// What the `replies` of the `others` say about why this node is left out, if they are not merely unavailable.
    fn exclusion(
        &self,
        others: &[Member],
        replies: &[io::Result<NodeStatus>],
    ) -> Option<Exclusion> {
        // The members that a node lists are believed only if it has a leader, and its log is not behind this one.
        let last = self.core.machine.log.state().contents.last().map(|id| (id.term, id.index));
        let is_current =
            |status: &&NodeStatus| status.leader.is_some() && Some(status.last_entry) >= last;
        for status in replies.iter().flatten().filter(is_current) {
            match status.members.iter().find(|member| member.node == self.core.id) {
                None => {
                    return Some(Exclusion::Removed { address: self.core.options.address.clone() });
                }
                Some(Member { address, .. }) if *address != self.core.options.address => {
                    return Some(Exclusion::ListedElsewhere { address: address.clone() });
                }
                Some(_) => {}
            }
        }

        for (Member { address, .. }, reply) in others.iter().zip(replies) {
            let Err(error) = reply else { continue };
            match Rejection::of(error) {
                Some(Rejection::OtherSecret(_)) => {
                    return Some(Exclusion::OtherSecret { address: address.clone() });
                }
                Some(Rejection::OtherCluster) => {
                    return Some(Exclusion::OtherCluster { address: address.clone() });
                }
                Some(Rejection::NewerRequest(_) | Rejection::Other(_)) | None => {}
            }
        }
        None
    }
}
