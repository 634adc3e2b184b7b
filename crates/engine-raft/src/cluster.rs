//! [`Cluster`], the public handle of a node: joins its parts, starts and stops them, and implements the key space.

use crate::{
    Blocking, Options, clock,
    commits::{CommitQueues, Committer},
    core::{Core, Route},
    health,
    history::History,
    leadership::Leadership,
    maintenance::Maintenance,
    members::Roster,
    messages::{Member, NodeStatus},
    network::Transport,
    observer::Observer,
    reads::ReadIndex,
    runtime::in_world,
    server::Server,
};
use futures_util::FutureExt;
use outrigger_kernel::{BoxFuture, Wall, World};
use outrigger_keyspace::{
    CommitError, Commits, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status,
    Transaction, Watch,
    replica::{Erasure, Replica, ReplicaStats},
};
use std::{
    fmt, io,
    panic::AssertUnwindSafe,
    path::Path,
    sync::{Arc, OnceLock, atomic::AtomicBool},
    time::Duration,
};
use tokio::sync::Mutex;

/// One node of a cluster. See the crate documentation.
pub struct Cluster {
    pub(crate) core: Arc<Core>,
    observer: Arc<Observer>,
    leadership: Arc<Leadership>,
    committer: Arc<Committer>,
    pub(crate) read_index: Arc<ReadIndex>,
    pub(crate) roster: Arc<Roster>,
    history: Arc<History>,
    maintenance: Arc<Maintenance>,
    pub(crate) server: Server,
    failure: OnceLock<String>,
}

impl Cluster {
    /// Starts a node on a storage that has founded or joined a cluster ([`crate::found`], [`crate::join`]). It does not wait for
    /// the other nodes, and runs until it is closed.
    ///
    /// # Errors
    /// When the storage cannot be read.
    pub async fn open(
        replica: Replica,
        options: Options,
        transport: Arc<dyn Transport>,
        blocking: Blocking,
        world: Arc<dyn World>,
    ) -> io::Result<Arc<Self>> {
        let core = Arc::new(Core::open(replica, options, transport, blocking, world).await?);
        let observer = Arc::new(Observer::new(core.clone()));
        let leadership = Arc::new(Leadership::new(core.clone(), observer.clone()));
        let (committer, CommitQueues { to_propose, to_forward }) =
            Committer::new(core.clone(), observer.clone(), leadership.clone());
        let (read_index, to_read) =
            ReadIndex::new(core.clone(), observer.clone(), committer.clone());
        let roster = Arc::new(Roster::new(core.clone(), observer.clone(), leadership.clone()));
        let history = Arc::new(History::new(core.clone()));
        let maintenance =
            Arc::new(Maintenance::new(core.clone(), history.clone(), committer.clone()));
        let server = Server {
            core: core.clone(),
            observer: observer.clone(),
            leadership: leadership.clone(),
            committer: committer.clone(),
            read_index: read_index.clone(),
            roster: roster.clone(),
            lacks_room: AtomicBool::new(false),
            receiver: Mutex::default(),
        };

        let node = Arc::new(Self {
            core,
            observer,
            leadership,
            committer,
            read_index,
            roster,
            history,
            maintenance,
            server,
            failure: OnceLock::new(),
        });

        node.spawn("cluster leadership", node.leadership.clone().follow().boxed());
        node.spawn("cluster proposals", node.committer.clone().propose(to_propose).boxed());
        node.spawn("cluster forwarding", node.committer.clone().forward(to_forward).boxed());
        node.spawn("cluster reads", node.read_index.clone().serve(to_read).boxed());
        node.spawn("cluster members", node.roster.clone().maintain().boxed());
        node.spawn("cluster disk", node.maintenance.clone().maintain_disk().boxed());
        node.spawn("cluster log", node.maintenance.clone().maintain_log().boxed());
        let health =
            health::watch(node.core.clone(), node.observer.clone(), node.leadership.clone());
        node.spawn("cluster health", health.boxed());
        node.spawn("cluster clock", clock::keep_time(node.core.clone()).boxed());
        Ok(node)
    }

    /// Runs `work` until the node stops. If `work` fails, the node fails.
    fn spawn(self: &Arc<Self>, name: &'static str, work: BoxFuture<'static, io::Result<()>>) {
        let node = Arc::clone(self);
        let task = async move {
            let reason = tokio::select! {
                biased;
                () = node.core.stop.cancelled() => return,
                ended = AssertUnwindSafe(work).catch_unwind() => match ended {
                    Ok(Err(error)) => error.to_string(),
                    _ => format!("the task for {name} has ended"),
                },
            };
            drop(node.failure.set(reason));
            node.core.stop.cancel();
            let _ = node.core.raft.shutdown().await;
        };
        drop(self.core.world.spawn(name, Box::pin(in_world(self.core.world.clone(), task))));
    }

    /// Handles a request that a [`crate::Transport`] has delivered, and returns the response.
    pub async fn answer(&self, request: Vec<u8>) -> Vec<u8> {
        self.server.answer(request).await
    }

    /// Whether this node has the cluster's data. A node that has just joined must not be read until it does.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.core.has_data()
    }

    /// Whether writes and linearizable reads through this node are expected to work: within about eight election timeouts
    /// it has both heard from and reached a leader that has a majority, and applied what was committed by then. An election
    /// does not count as a failure.
    #[must_use]
    pub fn can_serve(&self) -> bool {
        self.leadership.can_serve()
    }

    /// The members, as far as this node knows.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        self.core.members()
    }

    /// This node's status. Queries the disk.
    #[must_use]
    pub fn node_status(&self) -> NodeStatus {
        self.observer.node_status()
    }

    /// Each member with its last status; without one if it has not answered this node for a while.
    #[must_use]
    pub fn member_statuses(&self) -> Vec<(Member, Option<NodeStatus>)> {
        self.observer.member_statuses()
    }

    /// Whether this node leads, and the node at `address` responds to it and has caught up.
    pub async fn leads(&self, address: &str) -> bool {
        self.roster.leads(address).await
    }

    /// Requests to be listed as a member with this node's address.
    ///
    /// # Errors
    /// The error of the last node that was tried, if none accepts the request.
    pub async fn announce(&self) -> io::Result<()> {
        self.roster.announce().await
    }

    /// Says how many voters the cluster is meant to have. With five, this node asks for a promotion as soon as there
    /// are enough members. No voter is ever removed for it.
    pub fn want_voters(&self, count: usize) {
        self.roster.want_voters(count);
    }

    /// Begins to remove from this node's files what was deleted or overwritten up to `revision`, which the node has applied.
    pub fn begin_erasure(&self, revision: u64) {
        self.history.erase_up_to(revision);
        self.core.machine.map.begin_erasure(revision);
    }

    /// How far that erasure is.
    #[must_use]
    pub fn erasure(&self) -> Erasure {
        self.core.machine.map.erasure()
    }

    /// The figures of this node's storage. Queries the disk.
    #[must_use]
    pub fn stats(&self) -> ReplicaStats {
        self.core.machine.map.stats()
    }

    /// The time since this node's last checkpoint, or since its start.
    #[must_use]
    pub fn checkpoint_age(&self) -> Duration {
        self.maintenance.checkpoint_age()
    }

    /// Waits until the node has failed, and returns the reason. Never returns after a regular close.
    pub async fn failure(&self) -> String {
        self.core.stop.cancelled().await;
        match self.failure.get() {
            Some(reason) => reason.clone(),
            None => std::future::pending().await,
        }
    }

    /// Hands leadership over, if this node has it, and stops. The storage is released when the node is dropped.
    pub async fn close(&self) {
        let closing = async {
            if matches!(self.core.route(), Route::Here { .. })
                && !self.core.stop.is_cancelled()
                && let Err(error) = self.leadership.hand_over(None).await
            {
                tracing::info!(%error, "leadership was not handed over");
            }
            self.core.stop.cancel();
            let _ = self.core.raft.shutdown().await;
            if let Some(id) = self.core.machine.applied().id {
                self.core.machine.log.note_committed(id);
            }
            drop(self.core.machine.log.sync().await);
        };
        in_world(self.core.world.clone(), closing).await;
    }
}

impl KeySpace for Cluster {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            match level {
                Level::Linearizable => self
                    .read_index
                    .linearize()
                    .await
                    .map_err(|why| ReadError::Unavailable(why.to_string()))?,
                Level::AtLeast(revision) => {
                    let reached =
                        self.core.stop.run_until_cancelled(self.core.machine.reach(revision)).await;
                    reached
                        .ok_or_else(|| ReadError::Unavailable("the engine is closed".to_owned()))?;
                }
                Level::Local => {}
            }
            Ok(self.core.machine.view() as Arc<dyn Snapshot>)
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(self.committer.commit(transaction))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.core.machine.registry.watch(range)
    }

    fn now(&self) -> Wall {
        let machine = &self.core.machine;
        machine.known_time().unwrap_or_else(|| self.core.world.wall().max(machine.last().time))
    }

    fn knows_time(&self) -> bool {
        self.core.machine.known_time().is_some()
    }

    fn commits_after(&self, revision: u64) -> Option<Commits> {
        self.history.keep_after(revision);
        let machine = &self.core.machine;
        machine.log.commits(revision..machine.last().revision, self.history.erased_revision())
    }

    fn status(&self) -> Status {
        Status {
            engine: "raft",
            revision: self.core.machine.last().revision,
            durable: true,
            disk_bytes: self.core.machine.map.disk_bytes().0,
            failed: self.failure.get().cloned(),
        }
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(async move {
            // Without a majority, a backup of this node's data is all the more valuable.
            let linearized = self.read_index.linearize().await;
            let view = self.core.machine.view();
            let cluster = self.core.network.cluster;
            let target = target.to_owned();
            let log = self.core.machine.log.clone();
            let backed_up = view.revision();
            let erased = self.history.erased_revision();
            let backup = move || {
                let since = |revision| {
                    log.commits(revision..view.revision(), erased)?.map(Result::ok).collect()
                };
                Ok(view.backup(&target, cluster, &since))
            };

            let revision = self
                .core
                .machine
                .blocking
                .run(backup)
                .await
                .map_err(|error| ReadError::Unavailable(error.to_string()))??;
            self.history.keep_after(backed_up);
            linearized.map(|()| revision).map_err(|why| {
                ReadError::Unavailable(format!("the backup was written up to revision {revision}, but other nodes may have more: {why}"))
            })
        })
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster(node {:016x}, {:?})", self.core.id, self.core.route())
    }
}
