//! The members of a cluster: a node joins as a learner, and the leader makes it a voter once it has caught up.

use crate::{
    Cluster,
    leadership::Route,
    messages::{ANY, Command, Reply, Request},
    planted::{self, Bug},
    runtime::in_world,
};
use openraft::ChangeMembers;
use std::{
    collections::{BTreeMap, BTreeSet},
    io,
    sync::{Arc, atomic::Ordering},
};

/// Maximum number of members, voters and learners together.
const MEMBERS_MAX: usize = 9;
/// Maximum number of voters.
const VOTERS_MAX: usize = 5;
/// A learner has caught up when it lacks at most this many entries.
const LAG_MAX: u64 = 100;
/// How many election timeouts a command may take.
const COMMAND_TIMEOUTS: u32 = 10;

type Change = ChangeMembers<u64, String>;

/// The members as the leader sees them.
struct Membership {
    addresses: BTreeMap<u64, String>,
    /// The voters; during a change, the new set.
    voters: BTreeSet<u64>,
    is_changing: bool,
    /// The members that respond and have caught up.
    ready: BTreeSet<u64>,
}

impl Membership {
    fn ready_learners(&self) -> impl Iterator<Item = u64> {
        self.ready.difference(&self.voters).copied()
    }

    /// The change to `count` voters, if there are fewer and enough learners are ready.
    fn grow_to(&self, count: usize) -> Option<Change> {
        let voters: BTreeSet<u64> =
            self.voters.iter().copied().chain(self.ready_learners()).take(count).collect();
        (self.voters.len() < count && voters.len() == count)
            .then_some(Change::ReplaceAllVoters(voters))
    }

    /// The change that removes `node`; if that is a voter, in favour of `successor`.
    fn remove(&self, node: u64, successor: Option<u64>) -> io::Result<Change> {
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
    fn next_change(&self) -> Option<Change> {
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

impl Cluster {
    fn membership(&self) -> Membership {
        let metrics = self.metrics();
        let members = &metrics.membership_config;
        let last = metrics.last_log_index.unwrap_or(0);
        let sets = members.get_joint_config();
        let addresses: BTreeMap<_, _> =
            members.nodes().map(|(node, address)| (*node, address.clone())).collect();
        // A node that died just now still counts as responsive, but lacks the entry that added its successor.
        let needed = last.saturating_sub(LAG_MAX).max(members.log_id().map_or(0, |id| id.index));
        let mut responsive = self.responsive(&metrics, 1);
        responsive.retain(|(_, matched)| {
            matched.is_some_and(|index| index >= needed) || planted::is(Bug::PromoteEmptyLearner)
        });
        let ready = responsive.into_iter().map(|(node, _)| node).chain([self.id]);
        Membership {
            ready: ready.filter(|node| addresses.contains_key(node)).collect(),
            voters: sets.last().cloned().unwrap_or_default(),
            is_changing: sets.len() > 1,
            addresses,
        }
    }

    /// On the leader: the other voters that respond and have caught up.
    pub(crate) fn ready_voters(&self) -> Vec<u64> {
        let Membership { ready, voters, .. } = self.membership();
        ready.intersection(&voters).copied().filter(|node| *node != self.id).collect()
    }

    /// Whether this node leads, and the node at `address` responds to it and has caught up.
    pub async fn leads(&self, address: &str) -> bool {
        let Membership { ready, addresses, .. } =
            in_world(self.world.clone(), async { self.membership() }).await;
        matches!(self.route(), Route::Here { .. })
            && ready.iter().any(|node| addresses[node] == address)
    }

    /// Applies the change that `choose` returns for the current members.
    async fn change(
        &self,
        choose: impl FnOnce(&Membership) -> io::Result<Option<Change>>,
    ) -> io::Result<()> {
        let _guard = self.changing.lock().await;
        let Some(change) = choose(&self.membership())? else { return Ok(()) };
        let changed = self.on_route(self.route(), self.raft.change_membership(change, false)).await;
        changed
            .ok_or_else(|| io::Error::other("the leader changed meanwhile"))?
            .map_err(io::Error::other)?;
        let Membership { addresses, voters, .. } = self.membership();
        tracing::info!(
            nodes = addresses.len(),
            voters = voters.len(),
            "the members of the cluster have changed"
        );
        Ok(())
    }

    pub(crate) async fn execute_command(
        &self,
        command: Command,
        may_forward: bool,
    ) -> io::Result<()> {
        let refused = |reason: &str| io::Error::other(reason.to_owned());
        match self.route() {
            Route::Here { .. } => {}
            Route::To { node, .. } if may_forward => {
                let request = Request::Command { command };
                return self
                    .network
                    .peer(node)
                    .call_within(COMMAND_TIMEOUTS, request)
                    .await
                    .map(drop);
            }
            Route::NoMajority => return Err(refused(&self.no_majority())),
            _ => return Err(refused("the cluster is electing a leader; try again")),
        }
        match command {
            Command::HandOver => self.hand_over(None).await,
            Command::Promote => {
                let lacking = || {
                    refused("five voters need three voters and two learners that have caught up")
                };
                self.change(|membership| {
                    membership.grow_to(VOTERS_MAX).map(Some).ok_or_else(lacking)
                })
                .await
            }
            Command::Remove { node } => {
                self.change(|membership| {
                    membership.remove(node, membership.ready_learners().next()).map(Some)
                })
                .await
            }
            Command::Join { node, address } => {
                let reached =
                    self.network.call(&address, node, COMMAND_TIMEOUTS / 2, Request::Status).await;
                let reply = reached.map_err(|error| {
                    refused(&format!("the leader does not reach it at {address}: {error}"))
                })?;
                let is_new = self.metrics().membership_config.get_node(&node) != Some(&address);
                if is_new && self.has_forgotten(node, &reply) {
                    return Err(refused("its data folder is an outdated copy of a member's"));
                }
                // A copy of a member's folder has that member's id.
                if is_new && node != self.id && self.membership().ready.contains(&node) {
                    return Err(refused(
                        "a node with the same id is running; a new node needs an empty data folder",
                    ));
                }
                self.change(|membership| {
                    if membership.addresses.len() >= MEMBERS_MAX
                        && !membership.addresses.contains_key(&node)
                    {
                        return Err(refused(&format!("a cluster has at most {MEMBERS_MAX} nodes")));
                    }
                    Ok(is_new.then(|| Change::SetNodes([(node, address)].into())))
                })
                .await
            }
        }
    }

    /// On the leader: whether the status in `reply` lacks entries that the member `node` has acknowledged. Such a node could
    /// help to elect a leader without them.
    fn has_forgotten(&self, node: u64, reply: &Reply) -> bool {
        let Reply::Status { status: Some(status) } = reply else { return false };
        let matched = self.metrics().replication.and_then(|all| *all.get(&node)?);
        matched.is_some_and(|matched| status.last_entry.1 < matched.index)
    }

    /// The address with which this node is listed, as far as that is committed.
    fn listed_at(&self) -> Option<String> {
        self.machine
            .applied()
            .members
            .addresses
            .into_iter()
            .find_map(|(node, address)| (node == self.id).then_some(address))
    }

    /// Requests to be listed as a member with this node's address.
    ///
    /// # Errors
    /// The error of the last node that was tried, if none accepts the request.
    pub async fn announce(&self) -> io::Result<()> {
        let members = self.metrics().membership_config;
        let own = &self.options.address;
        let known: Vec<_> = [own]
            .into_iter()
            .chain(members.nodes().map(|(_, address)| address))
            .chain(&self.options.seeds)
            .filter(|address| *address == own || members.get_node(&self.id) != Some(address))
            .collect();
        let mut outcome = Ok(());
        for address in known {
            let command = Command::Join { node: self.id, address: own.clone() };
            outcome = self
                .network
                .call(address, ANY, COMMAND_TIMEOUTS, Request::Command { command })
                .await
                .map(drop);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// Says how many voters the cluster is meant to have. With five, this node asks for [`Command::Promote`] as soon as there
    /// are enough members. No voter is ever removed for it.
    pub fn want_voters(&self, count: usize) {
        self.voters_wanted.store(count, Ordering::Relaxed);
    }

    fn wants_promotion(&self) -> bool {
        if self.voters_wanted.load(Ordering::Relaxed) < VOTERS_MAX {
            return false;
        }
        let members = self.members();
        members.len() >= VOTERS_MAX && members.iter().filter(|it| it.is_voter).count() < VOTERS_MAX
    }

    /// Registers this node as a member and, on the leader, promotes and replaces other members.
    pub(crate) async fn maintain_members(self: Arc<Self>) -> io::Result<()> {
        // A node that was removed does not request to join again, nor after a restart. One that is still joining has the data
        // before the entry that adds it is committed, and that entry may be lost.
        let is_removed = self.has_data() && self.members().iter().all(|it| it.node != self.id);
        let mut was_listed = false;
        loop {
            was_listed = was_listed || self.listed_at().as_ref() == Some(&self.options.address);
            let mut outcome = if was_listed || is_removed { Ok(()) } else { self.announce().await };
            if let Route::Here { .. } = self.route() {
                outcome = self.change(|membership| Ok(membership.next_change())).await;
            }
            // Any node asks, because a cluster grows before its leader is restarted with the new setting.
            if outcome.is_ok() && self.wants_promotion() {
                outcome = Box::pin(self.execute_command(Command::Promote, true)).await;
            }
            if let Err(error) = outcome {
                tracing::debug!(%error, "the members of the cluster were not changed");
            }
            self.world.sleep(self.tick() * 2).await;
        }
    }
}
