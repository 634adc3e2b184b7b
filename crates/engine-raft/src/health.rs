//! How well a node can serve, and a leader that gives way to a voter that serves better.
//!
//! Raft replaces a leader only when its heartbeats stop. They go on while it accepts no connections, reaches only some of the
//! nodes, or has a disk that is full or hangs. So in every round each node asks all others for their status, and reports in its
//! own what it found. The leader ranks the reports by [`Fitness`].
//!
//! Every node is ranked by its own report, and leadership moves only to a strictly higher rank. So it comes to rest while the
//! faults stay the same, and does not move back when they end.

use crate::{
    Cluster,
    leadership::Route,
    messages::{Health, Member, NodeStatus, Rejection, Reply, Request},
};
use futures_util::future::join_all;
use outrigger_kernel::{Mono, whole_millis};
use parking_lot::MutexGuard;
use std::{collections::BTreeMap, io, sync::{Arc, atomic::Ordering}};

/// The length of a round in ticks. A probe may take one election timeout, which is less.
const ROUND_TICKS: u32 = 5;
/// What is seen in this many rounds in a row counts as lasting. Reports of one event differ for up to two rounds.
const LASTING_ROUNDS: u64 = 4;
/// After this many rounds without reaching its leader, a node fails requests. The leader has had time to give way.
const CUT_OFF_ROUNDS: u64 = 7;
/// For how many election timeouts a forwarded commit that failed counts against the leader: until the next attempt has ended.
const FAILED_COMMIT_TIMEOUTS: u32 = 6;
/// A disk is stalled when a write of the log takes more than this many election timeouts.
const STALLED_TIMEOUTS: u32 = 2;
/// A disk is full when it has no room for a commit of this size.
const ROOM_BYTES_MIN: usize = 4 << 20;

/// What a node has seen of the others.
#[derive(Default)]
pub(crate) struct Observations {
    rounds: u64,
    peers: BTreeMap<u64, Observed>,
    /// The term and the time of the last forwarded commit, if it got no answer.
    failed_commit: Option<(u64, Mono)>,
    /// A term, and for how many rounds in a row its leader was not reached.
    leader_missed: (u64, u64),
    /// Whether this node's disk was full or stalled in the last round.
    pub(crate) has_bad_disk: bool,
    /// Why nodes that answered in the last round do not work with this one.
    pub(crate) exclusion: Option<String>,
}

#[derive(Default)]
struct Observed {
    /// Its last status, until its silence is lasting.
    status: Option<NodeStatus>,
    /// For how many rounds in a row it was not reached.
    missed: u64,
}

/// How well a node would serve as the leader; the greater the better. Earlier fields weigh more.
#[derive(Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Fitness {
    has_majority: bool,
    syncs_in_time: bool,
    has_room: bool,
    links: usize,
}

impl Fitness {
    /// What a node lacks in comparison with a `better` one.
    fn shortfall(self, better: Self) -> &'static str {
        if self.has_majority != better.has_majority {
            "most voters cannot reach it"
        } else if self.syncs_in_time != better.syncs_in_time {
            "its disk stalls"
        } else if self.has_room != better.has_room {
            "its disk is full"
        } else {
            "it has no working connection with some nodes"
        }
    }
}

impl Cluster {
    pub(crate) fn observations(&self) -> MutexGuard<'_, Observations> {
        self.observations.lock()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.machine.map.lacks_room(ROOM_BYTES_MIN, false, self.world.mono()).is_some()
    }

    /// Each member with its last status; without one if it has not answered this node for a while.
    #[must_use]
    pub fn member_statuses(&self) -> Vec<(Member, Option<NodeStatus>)> {
        let own = self.node_status();
        let seen = self.observations();
        let status_of = |node: u64| match seen.peers.get(&node) {
            _ if node == self.id => Some(own.clone()),
            peer => peer?.status.clone(),
        };
        own.members.iter().map(|member| (member.clone(), status_of(member.node))).collect()
    }

    /// Records whether the leader of `term` has answered a forwarded commit.
    pub(crate) fn note_forwarded(&self, term: u64, is_answered: bool) {
        self.observations().failed_commit = (!is_answered).then(|| (term, self.world.mono()));
    }

    /// Whether this node's requests do not get through to the leader of `term`, whatever it hears from it.
    pub(crate) fn is_cut_off(&self, term: u64) -> bool {
        let (of_term, rounds) = self.observations().leader_missed;
        of_term == term && rounds >= CUT_OFF_ROUNDS
    }

    pub(crate) fn health(&self) -> Health {
        let (wait, last_wait) = self.machine.log.waits();
        let stall = Some(wait.max(last_wait))
            .filter(|wait| *wait > self.options.election_timeout * STALLED_TIMEOUTS);
        let is_linked = |peer: &Observed| {
            let reaches_back = |health: &Health| {
                health.stall_ms.is_none() && health.missed.iter().all(|(node, _)| *node != self.id)
            };
            peer.missed == 0 && peer.status.as_ref().is_some_and(|it| reaches_back(&it.health))
        };
        let seen = self.observations();
        let peers = || seen.peers.iter();
        Health {
            knows_links: seen.rounds >= LASTING_ROUNDS,
            missed: peers()
                .filter(|(_, peer)| peer.missed > 0)
                .map(|(node, peer)| (*node, peer.missed))
                .collect(),
            linked: peers().filter(|(_, peer)| is_linked(peer)).map(|(node, _)| *node).collect(),
            stall_ms: stall.map(|wait| whole_millis(wait)),
        }
    }

    /// The fitness of this node, and that of the others by their last reports.
    pub(crate) fn fitness(&self) -> (Fitness, BTreeMap<u64, Fitness>) {
        let own = self.node_status();
        let voters = own.members.iter().filter(|member| member.is_voter).count();
        let by_report = |status: &NodeStatus| {
            let is_linked = |member: &&Member| {
                member.node == status.node || status.health.linked.contains(&member.node)
            };
            let linked = || own.members.iter().filter(is_linked);
            Fitness {
                has_majority: linked().filter(|member| member.is_voter).count() * 2 > voters,
                syncs_in_time: status.health.stall_ms.is_none(),
                has_room: !status.is_full,
                links: linked().count(),
            }
        };
        let here @ Fitness { has_majority, links, .. } = by_report(&own);
        // Links that either side does not know are no reason to move.
        let rank = |status: &NodeStatus| {
            if status.health.knows_links && own.health.knows_links {
                by_report(status)
            } else {
                Fitness { has_majority, links, ..by_report(status) }
            }
        };
        let seen = self.observations();
        let answering = seen.peers.values().filter(|peer| peer.missed == 0);
        let others = answering.filter_map(|peer| peer.status.as_ref());
        (here, others.map(|status| (status.node, rank(status))).collect())
    }

    /// On the leader: the voter that would serve best, if it is better than this node, and why this node is worse.
    fn fitter_voter(&self) -> Option<(u64, &'static str)> {
        let (here, others) = self.fitness();
        let ready = self.ready_voters().into_iter();
        let (best, node) = ready.filter_map(|node| Some((*others.get(&node)?, node))).max()?;
        (best.has_majority && best > here).then(|| (node, here.shortfall(best)))
    }

    /// On the leader: whether a commit that finds no room here will find it at the next leader.
    pub(crate) fn will_give_way_for_room(&self) -> bool {
        self.is_full()
            && !self.machine.are_others_full.load(Ordering::Relaxed)
            && self.fitter_voter().is_some()
    }

    /// Probes the other nodes and, on the leader, gives way.
    pub(crate) async fn watch_health(self: Arc<Self>) -> io::Result<()> {
        let mut outranked_rounds = 0;
        loop {
            let round = self.world.sleep(self.tick() * ROUND_TICKS);
            self.probe().await;
            self.network.reassembly().forget_idle(self.world.mono());
            let leads = matches!(self.route(), Route::Here { .. });
            let fitter = leads.then(|| self.fitter_voter()).flatten();
            outranked_rounds = if fitter.is_some() { outranked_rounds + 1 } else { 0 };
            if let Some((node, reason)) = fitter.filter(|_| outranked_rounds >= LASTING_ROUNDS) {
                tracing::warn!("this node passes leadership to node {node:016x}: {reason}");
                outranked_rounds = 0;
                // A node that accepts no connections does not hear of its successor.
                drop(self.hand_over(Some(node)).await);
            }
            round.await;
        }
    }

    /// What the `replies` of the `others` say about why this node is left out, if they are not merely unavailable.
    fn exclusion(&self, others: &[Member], replies: &[io::Result<NodeStatus>]) -> Option<String> {
        let last = self.machine.log.state().contents.last().map(|id| (id.term, id.index));
        let is_current = |it: &&NodeStatus| it.leader.is_some() && Some(it.last_entry) >= last;
        for status in replies.iter().flatten().filter(is_current) {
            match status.members.iter().find(|member| member.node == self.id) {
                None => {
                    // Runtimes of other hosts show this too.
                    return Some(format!(
                        "the node {} was removed from it; stop that node, and delete its folder or let it join again with `outrigger cluster rejoin`",
                        self.options.address
                    ));
                }
                Some(Member { address, .. }) if *address != self.options.address => {
                    return Some(format!(
                        "it has this node at {address}; if this folder is a copy of the one there, or older than that, let it join as a new node with `outrigger cluster rejoin`, and remove {address} unless that runs"
                    ));
                }
                Some(_) => {}
            }
        }
        others.iter().zip(replies).find_map(|(Member { address, .. }, reply)| {
            match Rejection::of(reply.as_ref().err()?)? {
                Rejection::OtherSecret(_) => {
                    Some(format!("{address} has another cluster secret than this node"))
                }
                Rejection::OtherCluster => Some(format!(
                    "{address} belongs to another cluster; if that was recovered from this one, this node needs `outrigger cluster rejoin`"
                )),
                Rejection::NewerRequest(_) | Rejection::Other(_) => None,
            }
        })
    }

    async fn probe(&self) {
        let mut others = self.members();
        others.retain(|member| member.node != self.id);
        let ask = async |node: u64| {
            let reply = self.network.peer(node).call_within(1, Request::Status).await?;
            let Reply::Status { status: Some(status) } = reply else {
                return Err(io::ErrorKind::InvalidData.into());
            };
            Ok(status)
        };
        let replies = join_all(others.iter().map(|member| ask(member.node))).await;
        let exclusion = self.exclusion(&others, &replies);
        let statuses = replies.into_iter().map(Result::ok);
        let has_bad_disk = self.is_full() || self.health().stall_ms.is_some();
        let metrics = self.metrics();
        let now = self.world.mono();
        let term = metrics.current_term;
        let leader = metrics.current_leader;
        let mut seen = self.observations();
        let commits_fail = seen.failed_commit.is_some_and(|(of_term, at)| {
            of_term == term
                && now.since(at) < self.options.election_timeout * FAILED_COMMIT_TIMEOUTS
        });
        seen.peers.retain(|node, _| others.iter().any(|member| member.node == *node));
        for (member, status) in others.iter().zip(statuses) {
            let is_missed = status.is_none() || (commits_fail && leader == Some(member.node));
            let peer = seen.peers.entry(member.node).or_default();
            peer.missed = if is_missed { peer.missed + 1 } else { 0 };
            if status.is_some() || peer.missed >= LASTING_ROUNDS {
                peer.status = status;
            }
        }
        let missed = leader.and_then(|node| seen.peers.get(&node)).map_or(0, |peer| peer.missed);
        let before = if seen.leader_missed.0 == term { seen.leader_missed.1 } else { 0 };
        seen.leader_missed = (term, missed.min(before + 1));
        (seen.rounds, seen.has_bad_disk) = (seen.rounds + 1, has_bad_disk);
        seen.exclusion = exclusion;

        // The leader refuses commits before a majority runs out of room.
        let voters = others.iter().filter(|member| member.is_voter);
        let is_full =
            |member: &Member| Some(seen.peers.get(&member.node)?.status.as_ref()?.is_full);
        let are_full: Vec<Option<bool>> = voters.map(is_full).collect();
        let with_room = are_full.iter().filter(|is_full| **is_full == Some(false)).count();
        let too_many = are_full.contains(&Some(true)) && with_room * 2 < are_full.len();
        self.machine.are_others_full.store(too_many, Ordering::Relaxed);
    }
}
