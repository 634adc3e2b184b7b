//! Ranks the nodes by how well each would serve as the leader.
//!
//! Every node is ranked by its own report, and leadership moves only to a strictly higher rank. So it comes to rest while the
//! faults stay the same, and does not move back when they end.

use crate::{
    core::Core,
    membership::Membership,
    messages::{Member, NodeStatus},
    observer::Observer,
};
use std::collections::BTreeMap;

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

/// The fitness of this node, and that of the others by their last reports.
pub(crate) struct Ranking {
    here: Fitness,
    pub(crate) others: BTreeMap<u64, Fitness>,
}

impl Ranking {
    pub(crate) fn of(observer: &Observer) -> Self {
        let own_status = observer.node_status();
        let voters = own_status.members.iter().filter(|member| member.is_voter).count();
        let by_report = |status: &NodeStatus| {
            let is_linked = |member: &&Member| {
                member.node == status.node || status.health.linked.contains(&member.node)
            };
            let linked = || own_status.members.iter().filter(is_linked);
            Fitness {
                has_majority: linked().filter(|member| member.is_voter).count() * 2 > voters,
                syncs_in_time: status.health.stall_ms.is_none(),
                has_room: !status.is_full,
                links: linked().count(),
            }
        };

        let here @ Fitness { has_majority, links, .. } = by_report(&own_status);
        // Links that either side does not know are no reason to move.
        let rank = |status: &NodeStatus| {
            if status.health.knows_links && own_status.health.knows_links {
                by_report(status)
            } else {
                Fitness { has_majority, links, ..by_report(status) }
            }
        };
        let statuses = observer.reached_statuses();
        Self { here, others: statuses.iter().map(|status| (status.node, rank(status))).collect() }
    }
}

/// A voter that would serve better than the leader.
pub(crate) struct FitterVoter {
    pub(crate) node: u64,
    /// Why the leader is worse.
    pub(crate) reason: &'static str,
}

/// On the leader: the voter that would serve best, if it is better than this node.
pub(crate) fn fitter_voter(core: &Core, observer: &Observer) -> Option<FitterVoter> {
    let Ranking { here, others } = Ranking::of(observer);
    let membership = Membership::of(core);
    let candidates = membership.ready_voters().filter(|node| *node != core.id);
    let (best, node) = candidates.filter_map(|node| Some((*others.get(&node)?, node))).max()?;
    if !best.has_majority || best <= here {
        return None;
    }
    Some(FitterVoter { node, reason: here.shortfall(best) })
}
