//! Leader tracking, quorum detection and leadership transfer.
//!
//! Raft's own heartbeats and elections decide whether the leader is alive. The heartbeats between runtimes cannot: they start from the
//! registry, which is in the store that needs a leader first.

use crate::{
    core::{Core, Route},
    fitness::Ranking,
    observer::Observer,
};
use openraft::{Instant, async_runtime::WatchReceiver};
use outrigger_kernel::{Deadline, within};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU32, AtomicU64, Ordering},
    },
};
use tokio::sync::Mutex;

/// After this many ticks without contact to a majority, requests fail instead of waiting for an election. Counted in
/// ticks, not time, so that a process that was paused has not missed any.
const SILENT_TICKS_MAX: u32 = 30;
/// A node with a full or stalled disk starts an election only after this many silent ticks, so that another wins if one can.
const RELUCTANT_TICKS: u32 = 15;

pub(crate) struct Leadership {
    core: Arc<Core>,
    observer: Arc<Observer>,
    /// The ticks since the last contact with a majority.
    silent_ticks: AtomicU32,
    /// Whether this node has been in contact with a majority since its start.
    had_contact: AtomicBool,
    /// The highest index that a leader has called committed, and for how many ticks this node has been behind it.
    leader_commit: AtomicU64,
    lagging_ticks: AtomicU32,
    /// Held while a batch is in flight, and during a handover.
    pub(crate) proposing: Mutex<()>,
}

impl Leadership {
    pub(crate) fn new(core: Arc<Core>, observer: Arc<Observer>) -> Self {
        Self {
            core,
            observer,
            silent_ticks: AtomicU32::new(0),
            had_contact: AtomicBool::new(false),
            leader_commit: AtomicU64::new(0),
            lagging_ticks: AtomicU32::new(0),
            proposing: Mutex::default(),
        }
    }

    /// See [`crate::Cluster::can_serve`].
    pub(crate) fn can_serve(&self) -> bool {
        self.had_contact.load(Ordering::Relaxed)
            && self.lagging_ticks.load(Ordering::Relaxed) <= SILENT_TICKS_MAX
            && self.core.machine.known_time().is_some()
            && self.core.route() != Route::NoMajority
            && !self.core.stop.is_cancelled()
    }

    /// Records that this node has accepted a request of the leader, which has committed up to `commit_index`.
    pub(crate) fn note_append(&self, commit_index: u64) {
        self.note_contact();
        self.leader_commit.fetch_max(commit_index, Ordering::Relaxed);
    }

    fn note_contact(&self) {
        self.silent_ticks.store(0, Ordering::Relaxed);
        self.had_contact.store(true, Ordering::Relaxed);
    }

    /// Keeps the route and the members' addresses up to date.
    pub(crate) async fn follow(self: Arc<Self>) -> io::Result<()> {
        let mut changes = self.core.raft.server_metrics();
        let mut tick = self.core.world.sleep(self.core.tick());
        let mut awaited_index = 0;
        loop {
            let server = changes.borrow_and_update().clone();
            let members = &server.membership_config;
            self.core
                .network
                .addresses()
                .extend(members.nodes().map(|(id, address)| (*id, address.clone())));

            let acknowledged = self.core.metrics().last_quorum_acked;
            let is_alone = members.voter_ids().eq([self.core.id]);
            if is_alone
                || acknowledged.is_some_and(|at| at.elapsed() < self.core.options.election_timeout)
            {
                self.note_contact();
            }

            let term = server.vote.leader_id.term;
            let silent_ticks = self.silent_ticks.load(Ordering::Relaxed);
            let is_reluctant = self.observer.has_bad_disk() && silent_ticks < RELUCTANT_TICKS;
            self.core.raft.runtime_config().elect(is_alone || !is_reluctant);
            self.set_route(match server.current_leader {
                _ if silent_ticks > SILENT_TICKS_MAX || self.observer.is_cut_off(term) => {
                    Route::NoMajority
                }
                Some(node) if node != self.core.id => Route::To { term, node },
                Some(_) if server.state.is_leader() => Route::Here { term },
                _ => Route::Election,
            });
            tokio::select! {
                biased;
                changed = changes.changed() => if changed.is_err() {
                    return Err(self.core.metrics().running_state.err().map_or_else(|| io::Error::other("Raft has stopped"), io::Error::other));
                },
                () = &mut tick => {
                    self.silent_ticks.fetch_add(1, Ordering::Relaxed);
                    self.lagging_ticks.fetch_add(1, Ordering::Relaxed);
                    if self.core.machine.applied().id.is_some_and(|id| id.index >= awaited_index) {
                        self.lagging_ticks.store(0, Ordering::Relaxed);
                        awaited_index = self.leader_commit.load(Ordering::Relaxed);
                    }
                    tick = self.core.world.sleep(self.core.tick());
                }
            }
        }
    }

    fn set_route(&self, route: Route) {
        if !self.core.route.send_if_modified(|current| std::mem::replace(current, route) != route) {
            return;
        }
        match route {
            Route::Here { term } => tracing::info!(term, "this node leads the cluster"),
            Route::To { term, node } => {
                let address = self.core.network.addresses().get(&node).cloned();
                tracing::info!(term, address, "node {node:016x} leads the cluster");
            }
            Route::Election => {}
            Route::NoMajority => tracing::warn!("{}", self.observer.no_majority()),
        }
    }

    /// Passes leadership to the voter `to`, or to the fittest and among equals the one that is furthest ahead. Waits for
    /// the batch in flight, unless that is stuck.
    pub(crate) async fn hand_over(&self, to: Option<u64>) -> io::Result<()> {
        let transfer = async {
            let soon = Deadline::after(&*self.core.world, self.core.options.election_timeout * 2);
            let _no_batches = within(&*self.core.world, soon, self.proposing.lock()).await;
            let metrics = self.core.metrics();
            let fitness = Ranking::of(&self.observer).others;
            let mut voters: Vec<u64> = metrics.membership_config.voter_ids().collect();
            voters.retain(|node| to.is_none_or(|to| to == *node));

            let responsive = self.core.responsive(&metrics, 1);
            let others = responsive.into_iter().filter(|(node, _)| voters.contains(node));
            let (node, _) = others
                .max_by_key(|(node, matched)| (fitness.get(node), *matched))
                .ok_or_else(|| io::Error::other("no other voter answers"))?;
            self.core.raft.trigger().transfer_leader(node).await.map_err(io::Error::other)?;
            let mut routes = self.core.route.subscribe();
            drop(routes.wait_for(|route| matches!(route, Route::To { .. })).await);
            Ok(())
        };

        let until = Deadline::after(&*self.core.world, self.core.options.election_timeout * 4);
        within(&*self.core.world, until, transfer)
            .await
            .map_err(|_| io::Error::other("no other voter took over in time"))?
    }
}
