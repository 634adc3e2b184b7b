//! Leader tracking, quorum detection and leadership transfer.
//!
//! Raft's own heartbeats and elections decide whether the leader is alive. The heartbeats between runtimes cannot: they start from the
//! registry, which is in the store that needs a leader first.

use crate::{Cluster, messages::Verdict, records::Types};
use openraft::{Instant, RaftMetrics, async_runtime::WatchReceiver};
use outrigger_kernel::{Deadline, markers::Marker, within};
use outrigger_keyspace::StoreFault;
use std::{
    io,
    sync::{Arc, atomic::Ordering},
    time::Duration,
};

/// After this many ticks without contact to a majority, requests fail instead of waiting for an election. Counted in
/// ticks, not time, so that a process that was paused has not missed any.
const SILENT_TICKS_MAX: u32 = 30;
/// A node with a full or stalled disk starts an election only after this many silent ticks, so that another wins if one can.
const RELUCTANT_TICKS: u32 = 15;
/// The pause before a request is sent to the same leader again.
const RETRY_PAUSE: Duration = Duration::from_millis(20);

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

impl Cluster {
    /// Why requests are refused on [`Route::NoMajority`].
    pub(crate) fn no_majority(&self) -> String {
        let cause = self.observations().exclusion.clone();
        let cause = cause
            .as_deref()
            .unwrap_or("`outrigger cluster status` shows which nodes do not answer");
        format!("{}: {cause} {}", StoreFault::NO_MAJORITY, Marker::NoMajority)
    }

    /// Whether writes and linearizable reads through this node are expected to work: within about eight election timeouts
    /// it has both heard from and reached a leader that has a majority, and applied what was committed by then. An election
    /// does not count as a failure.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        self.had_contact.load(Ordering::Relaxed)
            && self.lagging_ticks.load(Ordering::Relaxed) <= SILENT_TICKS_MAX
            && self.machine.known_time().is_some()
            && self.route() != Route::NoMajority
            && !self.stop.is_cancelled()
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

    pub(crate) fn note_contact(&self) {
        self.silent_ticks.store(0, Ordering::Relaxed);
        self.had_contact.store(true, Ordering::Relaxed);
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
            _ = routes.wait_for(|now| *now != route) => None,
        }
    }

    /// Waits before retrying a request that failed on `route`; the error says why there is no retry.
    pub(crate) async fn pause(&self, route: Route, until: Deadline) -> Result<(), String> {
        if self.stop.is_cancelled() {
            return Err("this node of the cluster has stopped".to_owned());
        }
        if until.expired(self.world.mono()) {
            return Err("the leader of the cluster did not answer in time".to_owned());
        }
        let has_leader = matches!(route, Route::Here { .. } | Route::To { .. });
        self.on_route(route, self.world.sleep(if has_leader { RETRY_PAUSE } else { self.tick() }))
            .await;
        Ok(())
    }

    /// Keeps the route and the members' addresses up to date.
    pub(crate) async fn follow_leadership(self: Arc<Self>) -> io::Result<()> {
        let mut changes = self.raft.server_metrics();
        let mut tick = self.world.sleep(self.tick());
        let mut awaited_index = 0;
        loop {
            let server = changes.borrow_and_update().clone();
            let members = &server.membership_config;
            self.network
                .addresses()
                .extend(members.nodes().map(|(id, address)| (*id, address.clone())));
            let acknowledged = self.metrics().last_quorum_acked;
            let is_alone = members.voter_ids().eq([self.id]);
            if is_alone
                || acknowledged.is_some_and(|at| at.elapsed() < self.options.election_timeout)
            {
                self.note_contact();
            }
            let term = server.vote.leader_id.term;
            let silent_ticks = self.silent_ticks.load(Ordering::Relaxed);
            let is_reluctant = self.observations().has_bad_disk && silent_ticks < RELUCTANT_TICKS;
            self.raft.runtime_config().elect(is_alone || !is_reluctant);
            self.set_route(match server.current_leader {
                _ if silent_ticks > SILENT_TICKS_MAX || self.is_cut_off(term) => Route::NoMajority,
                Some(node) if node != self.id => Route::To { term, node },
                Some(_) if server.state.is_leader() => Route::Here { term },
                _ => Route::Election,
            });
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() {
                    return Err(self.metrics().running_state.err().map_or_else(|| io::Error::other("Raft has stopped"), io::Error::other));
                },
                () = &mut tick => {
                    self.silent_ticks.fetch_add(1, Ordering::Relaxed);
                    self.lagging_ticks.fetch_add(1, Ordering::Relaxed);
                    if self.machine.applied().id.is_some_and(|id| id.index >= awaited_index) {
                        self.lagging_ticks.store(0, Ordering::Relaxed);
                        awaited_index = self.leader_commit.load(Ordering::Relaxed);
                    }
                    tick = self.world.sleep(self.tick());
                }
            }
        }
    }

    fn set_route(&self, route: Route) {
        if !self.route.send_if_modified(|now| std::mem::replace(now, route) != route) {
            return;
        }
        match route {
            Route::Here { term } => tracing::info!(term, "this node leads the cluster"),
            Route::To { term, node } => {
                let address = self.network.addresses().get(&node).cloned();
                tracing::info!(term, address, "node {node:016x} leads the cluster");
            }
            Route::Election => {}
            Route::NoMajority => tracing::warn!("{}", self.no_majority()),
        }
    }

    /// Passes leadership to the voter `to`, or to the fittest and among equals the one that is furthest ahead. Waits for
    /// the batch in flight, unless that is stuck.
    pub(crate) async fn hand_over(&self, to: Option<u64>) -> io::Result<()> {
        let transfer = async {
            let soon = Deadline::after(&*self.world, self.options.election_timeout * 2);
            let _no_batches = within(&*self.world, soon, self.proposing.lock()).await;
            let metrics = self.metrics();
            let (_, fitness) = self.fitness();
            let mut voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
            voters.retain(|node| to.is_none_or(|to| to == *node));
            let others =
                self.responsive(&metrics, 1).into_iter().filter(|(node, _)| voters.contains(node));
            let (node, _) = others
                .max_by_key(|(node, matched)| (fitness.get(node), *matched))
                .ok_or_else(|| io::Error::other("no other voter answers"))?;
            self.raft.trigger().transfer_leader(node).await.map_err(io::Error::other)?;
            drop(self.route.subscribe().wait_for(|route| matches!(route, Route::To { .. })).await);
            Ok(())
        };
        let until = Deadline::after(&*self.world, self.options.election_timeout * 4);
        within(&*self.world, until, transfer)
            .await
            .map_err(|_| io::Error::other("no other voter took over in time"))?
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
}
