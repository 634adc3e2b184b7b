//! The members as the leader sees them, and the rules for changing them. Nothing here changes anything.

use crate::{
    core::Core,
    planted::{self, Bug},
};
use openraft::ChangeMembers;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
};

/// Maximum number of voters.
pub(crate) const VOTERS_MAX: usize = 5;
/// A learner has caught up when it lacks at most this many entries.
const LAG_MAX: u64 = 100;

pub(crate) type Change = ChangeMembers<u64, String>;

/// The members as the leader sees them.
pub(crate) struct Membership {
    pub(crate) addresses: BTreeMap<u64, String>,
    /// The voters; during a change, the new set.
    pub(crate) voters: BTreeSet<u64>,
    is_changing: bool,
    /// The members that respond and have caught up.
    pub(crate) ready: BTreeSet<u64>,
}

impl Membership {
    pub(crate) fn of(core: &Core) -> Self {
        let metrics = core.metrics();
        let members = &metrics.membership_config;
        let last = metrics.last_log_index.unwrap_or(0);
        let sets = members.get_joint_config();
        let addresses: BTreeMap<_, _> =
            members.nodes().map(|(node, address)| (*node, address.clone())).collect();

        // A node that died just now still counts as responsive, but lacks the entry that added its successor.
        let needed = last.saturating_sub(LAG_MAX).max(members.log_id().map_or(0, |id| id.index));
        let mut responsive = core.responsive(&metrics, 1);
        responsive.retain(|(_, matched)| {
            matched.is_some_and(|index| index >= needed) || planted::is(Bug::PromoteEmptyLearner)
        });

        let ready = responsive.into_iter().map(|(node, _)| node).chain([core.id]);
        Self {
            ready: ready.filter(|node| addresses.contains_key(node)).collect(),
            voters: sets.last().cloned().unwrap_or_default(),
            is_changing: sets.len() > 1,
            addresses,
        }
    }

    /// The voters that respond and have caught up.
    pub(crate) fn ready_voters(&self) -> impl Iterator<Item = u64> {
        self.ready.intersection(&self.voters).copied()
    }

    pub(crate) fn ready_learners(&self) -> impl Iterator<Item = u64> {
        self.ready.difference(&self.voters).copied()
    }

    /// The change to `count` voters, if there are fewer and enough learners are ready.
    pub(crate) fn grow_to(&self, count: usize) -> Option<Change> {
        let voters: BTreeSet<u64> =
            self.voters.iter().copied().chain(self.ready_learners()).take(count).collect();
        if self.voters.len() >= count || voters.len() != count {
            return None;
        }
        Some(Change::ReplaceAllVoters(voters))
    }

    /// The change that removes `node`; if that is a voter, in favour of `successor`.
    pub(crate) fn remove(&self, node: u64, successor: Option<u64>) -> io::Result<Change> {
        if !self.voters.contains(&node) {
            return Ok(Change::RemoveNodes([node].into()));
        }
        let voters: BTreeSet<u64> =
            self.voters.iter().copied().filter(|voter| *voter != node).chain(successor).collect();
        if voters.intersection(&self.ready).count() * 2 <= voters.len() {
            return Err(io::Error::other("the voters that would remain have no majority"));
        }
        Ok(Change::ReplaceAllVoters(voters))
    }

    /// The next change that the leader makes automatically.
    pub(crate) fn next_change(&self) -> Option<Change> {
        if self.is_changing {
            // Finish the change that an earlier leader began.
            return Some(Change::ReplaceAllVoters(self.voters.clone()));
        }

        for node in &self.ready {
            // A node that lost its disk comes back as a new one, at its old address.
            let mut gone = self.addresses.iter().filter(|(other, _)| !self.ready.contains(other));
            if let Some((old, _)) =
                gone.find(|(_, address)| self.addresses.get(node) == Some(address))
            {
                return self.remove(*old, Some(*node)).ok();
            }
        }
        // Two voters are less available than one, and four no more than three.
        self.grow_to(if self.voters.len() <= 3 { 3 } else { VOTERS_MAX })
    }
}
