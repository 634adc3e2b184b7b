//! [`Core`]: what all parts of a node build on. It has the Raft instance with its storage and network, and the route to the leader.

use crate::{
    Blocking, Options,
    machine::Machine,
    messages::{Member, Verdict},
    network::{Network, Transport},
    planted::{self, Bug},
    records::Types,
    runtime::in_world,
    snapshot::StateMachine,
    unavailable::Unavailable,
};
use openraft::{Instant, Raft, RaftMetrics, ReadPolicy, async_runtime::WatchReceiver};
use outrigger_kernel::{Deadline, World};
use outrigger_keyspace::replica::Replica;
use std::{io, sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// Capacity of the commit and read queues; further callers wait.
pub(crate) const QUEUE: usize = 4096;
/// The pause before a request is sent to the same leader again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);
/// A disk is full when it has no room for a commit of this size.
const ROOM_BYTES_MIN: usize = 4 << 20;

/// Where commits and linearizable reads go.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Route {
    Here { term: u64 },
    To { term: u64, node: u64 },
    Election,
    NoMajority,
}

impl Route {
    /// The verdict for a request that this route cannot serve.
    pub(crate) fn refusal(self) -> Verdict {
        if self == Self::NoMajority { Verdict::NoMajority } else { Verdict::Retry }
    }
}

pub(crate) struct Core {
    pub(crate) id: u64,
    pub(crate) options: Options,
    pub(crate) raft: Raft<Types, StateMachine>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) network: Arc<Network>,
    /// Only `leadership.rs` changes it.
    pub(crate) route: watch::Sender<Route>,
    pub(crate) stop: CancellationToken,
    pub(crate) world: Arc<dyn World>,
}

impl Core {
    /// Replays the storage, and starts Raft on it.
    pub(crate) async fn open(
        replica: Replica,
        options: Options,
        transport: Arc<dyn Transport>,
        blocking: Blocking,
        world: Arc<dyn World>,
    ) -> io::Result<Self> {
        let id = replica.id;
        let state = StateMachine::open(replica, &options, blocking, world.clone()).await?;
        let machine = state.machine.clone();
        let log = state.machine.log.clone();
        let cluster = log.state().contents.cluster;
        let network =
            Arc::new(Network::new(cluster, transport, options.election_timeout, world.clone()));

        let raft = Raft::new(id, Arc::new(options.raft()?), network.clone(), log, state);
        let raft = in_world(world.clone(), raft).await.map_err(io::Error::other)?;
        // The Raft metrics are empty until its task has started.
        in_world(world.clone(), raft.is_initialized()).await.map_err(io::Error::other)?;

        let route = watch::Sender::new(Route::Election);
        Ok(Self {
            id,
            options,
            raft,
            machine,
            network,
            route,
            stop: CancellationToken::new(),
            world,
        })
    }

    /// Whether this node has the cluster's data. A node that has just joined must not be read until it does.
    pub(crate) fn has_data(&self) -> bool {
        self.machine.applied().id.is_some()
    }

    /// The members, as far as this node knows.
    pub(crate) fn members(&self) -> Vec<Member> {
        let members = self.metrics().membership_config;
        let member = |(node, address): (&u64, &String)| {
            let is_voter = members.voter_ids().any(|voter| voter == *node);
            Member { node: *node, address: address.clone(), is_voter }
        };
        members.nodes().map(member).collect()
    }

    pub(crate) fn is_full(&self) -> bool {
        self.machine.map.lacks_room(ROOM_BYTES_MIN, false, self.world.mono()).is_some()
    }

    pub(crate) fn route(&self) -> Route {
        *self.route.borrow()
    }

    pub(crate) fn metrics(&self) -> RaftMetrics<Types> {
        self.raft.metrics().borrow_watched().clone()
    }

    /// The time between two rounds of periodic work.
    pub(crate) fn tick(&self) -> Duration {
        self.options.election_timeout / 4
    }

    /// Runs `work`, and cancels it when the route changes from `route`.
    pub(crate) async fn on_route<T>(
        &self,
        route: Route,
        work: impl Future<Output = T>,
    ) -> Option<T> {
        let mut routes = self.route.subscribe();
        tokio::select! {
            biased;
            done = work => Some(done),
            _ = routes.wait_for(|current| *current != route) => None,
        }
    }

    /// Waits before retrying a request that failed on `route`; the error says why there is no retry.
    pub(crate) async fn pause(&self, route: Route, until: Deadline) -> Result<(), Unavailable> {
        if self.stop.is_cancelled() {
            return Err(Unavailable::Stopped);
        }
        if until.expired(self.world.mono()) {
            return Err(Unavailable::TimedOut);
        }
        let has_leader = matches!(route, Route::Here { .. } | Route::To { .. });
        let pause = if has_leader { RETRY_PAUSE } else { self.tick() };
        self.on_route(route, self.world.sleep(pause)).await;
        Ok(())
    }

    /// On the leader: the other members that have responded within `timeouts` election timeouts, each with its matched
    /// log index.
    pub(crate) fn responsive(
        &self,
        metrics: &RaftMetrics<Types>,
        timeouts: u32,
    ) -> Vec<(u64, Option<u64>)> {
        let recent = metrics.heartbeat.iter().flatten().filter(|(node, at)| {
            **node != self.id
                && at.is_some_and(|at| at.elapsed() < self.options.election_timeout * timeouts)
        });
        let matched = |node| Some(metrics.replication.as_ref()?.get(node)?.as_ref()?.index);
        recent.map(|(node, _)| (*node, matched(node))).collect()
    }

    /// Confirms with a majority that this node leads in `term`, and waits until all committed entries are applied.
    pub(crate) async fn confirm(&self, term: u64) -> Result<(), Verdict> {
        if planted::is(Bug::SkipReadIndex) {
            return Ok(());
        }
        let read_index = self.raft.ensure_linearizable(ReadPolicy::ReadIndex);
        match self.on_route(Route::Here { term }, read_index).await {
            Some(Ok(read)) if read.committed_leader_id().term == term => Ok(()),
            _ => Err(Verdict::Retry),
        }
    }
}
