//! The members of a cluster: a node joins as a learner, and the leader makes it a voter once it has caught up.

use crate::{
    core::{Core, Route},
    leadership::Leadership,
    membership::{Change, Membership, VOTERS_MAX},
    messages::{ANY, Command, Reply, Request},
    observer::Observer,
    runtime::in_world,
};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicUsize, Ordering},
    },
};
use tokio::sync::Mutex;

/// Maximum number of members, voters and learners together.
const MEMBERS_MAX: usize = 9;
/// How many election timeouts a command may take.
const COMMAND_TIMEOUTS: u32 = 10;

/// What a node that does not lead does with a command.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Forwarding {
    /// It passes the command on to the leader.
    Allowed,
    /// It refuses the command, which another node has passed on already.
    Forbidden,
}

/// Changes the list of members.
pub(crate) struct Roster {
    core: Arc<Core>,
    observer: Arc<Observer>,
    leadership: Arc<Leadership>,
    /// See [`crate::Cluster::want_voters`]; 0 until then.
    voters_wanted: AtomicUsize,
    /// Held while the members are being changed.
    changing: Mutex<()>,
}

impl Roster {
    pub(crate) fn new(
        core: Arc<Core>,
        observer: Arc<Observer>,
        leadership: Arc<Leadership>,
    ) -> Self {
        Self {
            core,
            observer,
            leadership,
            voters_wanted: AtomicUsize::new(0),
            changing: Mutex::default(),
        }
    }

    /// See [`crate::Cluster::leads`].
    pub(crate) async fn leads(&self, address: &str) -> bool {
        let Membership { ready, addresses, .. } =
            in_world(self.core.world.clone(), async { Membership::of(&self.core) }).await;
        matches!(self.core.route(), Route::Here { .. })
            && ready.iter().any(|node| addresses[node] == address)
    }

    /// Applies the change that `choose` returns for the current members.
    async fn change(
        &self,
        choose: impl FnOnce(&Membership) -> io::Result<Option<Change>>,
    ) -> io::Result<()> {
        let _guard = self.changing.lock().await;
        let Some(change) = choose(&Membership::of(&self.core))? else { return Ok(()) };
        let changing = self.core.raft.change_membership(change, false);
        let changed = self.core.on_route(self.core.route(), changing).await;
        changed
            .ok_or_else(|| io::Error::other("the leader changed meanwhile"))?
            .map_err(io::Error::other)?;

        let Membership { addresses, voters, .. } = Membership::of(&self.core);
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
        forwarding: Forwarding,
    ) -> io::Result<()> {
        let refused = |reason: &str| io::Error::other(reason.to_owned());
        match self.core.route() {
            Route::Here { .. } => {}
            Route::To { node, .. } if forwarding == Forwarding::Allowed => {
                let request = Request::Command { command };
                let leader = self.core.network.peer(node);
                return leader.call_within(COMMAND_TIMEOUTS, request).await.map(drop);
            }
            Route::NoMajority => return Err(io::Error::other(self.observer.no_majority())),
            _ => return Err(refused("the cluster is electing a leader; try again")),
        }

        match command {
            Command::HandOver => self.leadership.hand_over(None).await,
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
                let network = &self.core.network;
                let reached =
                    network.call(&address, node, COMMAND_TIMEOUTS / 2, Request::Status).await;
                let reply = reached.map_err(|error| {
                    refused(&format!("the leader does not reach it at {address}: {error}"))
                })?;
                let is_new =
                    self.core.metrics().membership_config.get_node(&node) != Some(&address);
                if is_new && self.has_forgotten(node, &reply) {
                    return Err(refused("its data folder is an outdated copy of a member's"));
                }

                // A copy of a member's folder has that member's id.
                if is_new
                    && node != self.core.id
                    && Membership::of(&self.core).ready.contains(&node)
                {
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
        let matched = self.core.metrics().replication.and_then(|progress| *progress.get(&node)?);
        let (_, last_index) = status.last_entry;
        matched.is_some_and(|matched| last_index < matched.index)
    }

    /// The address with which this node is listed, as far as that is committed.
    fn listed_at(&self) -> Option<String> {
        let addresses = self.core.machine.applied().members.addresses;
        let (_, address) = addresses.into_iter().find(|(node, _)| *node == self.core.id)?;
        Some(address)
    }

    /// See [`crate::Cluster::announce`].
    pub(crate) async fn announce(&self) -> io::Result<()> {
        let members = self.core.metrics().membership_config;
        let own_address = &self.core.options.address;
        let candidates: Vec<_> = [own_address]
            .into_iter()
            .chain(members.nodes().map(|(_, address)| address))
            .chain(&self.core.options.seeds)
            .filter(|address| {
                *address == own_address || members.get_node(&self.core.id) != Some(address)
            })
            .collect();

        let mut outcome = Ok(());
        for address in candidates {
            let command = Command::Join { node: self.core.id, address: own_address.clone() };
            let request = Request::Command { command };
            outcome =
                self.core.network.call(address, ANY, COMMAND_TIMEOUTS, request).await.map(drop);
            if outcome.is_ok() {
                break;
            }
        }
        outcome
    }

    /// See [`crate::Cluster::want_voters`].
    pub(crate) fn want_voters(&self, count: usize) {
        self.voters_wanted.store(count, Ordering::Relaxed);
    }

    pub(crate) fn voters_wanted(&self) -> usize {
        self.voters_wanted.load(Ordering::Relaxed)
    }

    fn wants_promotion(&self) -> bool {
        if self.voters_wanted() < VOTERS_MAX {
            return false;
        }
        let members = self.core.members();
        members.len() >= VOTERS_MAX
            && members.iter().filter(|member| member.is_voter).count() < VOTERS_MAX
    }

    /// Registers this node as a member and, on the leader, promotes and replaces other members.
    pub(crate) async fn maintain(self: Arc<Self>) -> io::Result<()> {
        // A node that was removed does not request to join again, nor after a restart. One that is still joining has the data
        // before the entry that adds it is committed, and that entry may be lost.
        let is_removed = self.core.has_data()
            && self.core.members().iter().all(|member| member.node != self.core.id);
        let mut was_listed = false;
        loop {
            was_listed =
                was_listed || self.listed_at().as_ref() == Some(&self.core.options.address);
            let mut outcome = if was_listed || is_removed { Ok(()) } else { self.announce().await };
            if let Route::Here { .. } = self.core.route() {
                outcome = self.change(|membership| Ok(membership.next_change())).await;
            }

            // Any node asks, because a cluster grows before its leader is restarted with the new setting.
            if outcome.is_ok() && self.wants_promotion() {
                outcome =
                    Box::pin(self.execute_command(Command::Promote, Forwarding::Allowed)).await;
            }
            if let Err(error) = outcome {
                tracing::debug!(%error, "the members of the cluster were not changed");
            }
            self.core.world.sleep(self.core.tick() * 2).await;
        }
    }
}
