//! [`Cluster`], the public handle of a node: starts and stops it, and implements the key space.

use crate::{
    commits::Queued,
    health::Observations,
    leadership::Route,
    machine::Machine,
    messages::{Member, NodeStatus, Verdict},
    network::{Network, Transport},
    records::Types,
    runtime::in_world,
    snapshot::{Receiver, StateMachine},
};
use futures_util::FutureExt;
use openraft::{Config, Raft, SnapshotPolicy};
use outrigger_kernel::{BoxFuture, Mono, Wall, World, whole_micros};
use outrigger_keyspace::{
    CommitError, Commits, Committed, KeyRange, KeySpace, Level, ReadError, Snapshot, Status,
    Transaction, Watch,
    replica::{Replica, ReplicaStats},
};
use std::{
    fmt, io,
    panic::AssertUnwindSafe,
    path::Path,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize},
    },
    time::Duration,
};
use tokio::{
    runtime::Handle,
    sync::{Mutex, mpsc, oneshot, watch},
};
use tokio_util::sync::CancellationToken;

/// Timeout of a commit or a read, over all attempts.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// Capacity of the commit and read queues; further callers wait.
pub(crate) const QUEUE: usize = 4096;

type Job = Box<dyn FnOnce() + Send>;

/// Runs blocking disk work.
#[derive(Clone)]
pub struct Blocking(pub Arc<dyn Fn(Job) + Send + Sync>);

impl Blocking {
    /// Uses the blocking threads of the current tokio runtime.
    #[must_use]
    pub fn on_threads() -> Self {
        let runtime = Handle::current();
        Self(Arc::new(move |job| drop(runtime.spawn_blocking(job))))
    }

    pub(crate) fn spawn(&self, job: impl FnOnce() + Send + 'static) {
        (self.0)(Box::new(job));
    }

    pub(crate) async fn run<T: Send + 'static>(
        &self,
        job: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        let (sender, receiver) = oneshot::channel();
        self.spawn(move || drop(sender.send(job())));
        receiver.await.map_err(io::Error::other)?
    }
}

/// The options of a node.
#[derive(Clone)]
pub struct Options {
    /// Where the other nodes reach this one.
    pub address: String,
    /// Addresses of the nodes that a new node sends its join request to.
    pub seeds: Vec<String>,
    /// A follower starts an election after 1.5 to 2 times this without a message from the leader. At least 12 ms.
    pub election_timeout: Duration,
    /// Bytes of recent changes in memory at which a checkpoint begins.
    pub checkpoint_bytes: usize,
    /// Bytes of log entries kept in memory for lagging nodes. A node that is further behind gets a snapshot.
    pub log_bytes_kept: usize,
    /// The clock that stamps commits, in place of the time that the nodes agree on.
    pub clock: Option<Arc<dyn World>>,
}

impl Options {
    /// The defaults, for a node at `address`.
    #[must_use]
    pub fn at(address: String) -> Self {
        Self {
            address,
            seeds: Vec::new(),
            election_timeout: Duration::from_millis(400),
            checkpoint_bytes: 36 << 20,
            log_bytes_kept: 64 << 20,
            clock: None,
        }
    }

    fn raft(&self) -> io::Result<Config> {
        let timeout = u64::try_from(self.election_timeout.as_millis()).map_err(io::Error::other)?;
        let config = Config {
            election_timeout_min: timeout / 2,
            election_timeout_max: timeout,
            heartbeat_interval: timeout / 4,
            quorum_loss_probe_interval: Some(2 * timeout),
            enable_pre_vote: Some(true),
            enable_leader_restore: Some(false),
            // A follower whose disk lost synced entries is caught up again, and does not stop the leader.
            allow_log_reversion: Some(true),
            snapshot_policy: SnapshotPolicy::Never,
            max_in_snapshot_log_to_keep: u64::MAX,
            backoff: "10ms 20ms ...200ms".to_owned(),
            ..Config::default()
        };
        config.validate().map_err(io::Error::other)
    }
}

/// One node of a cluster. See the crate documentation.
pub struct Cluster {
    pub(crate) id: u64,
    pub(crate) options: Options,
    pub(crate) raft: Raft<Types, StateMachine>,
    pub(crate) machine: Arc<Machine>,
    pub(crate) network: Arc<Network>,
    pub(crate) route: watch::Sender<Route>,
    pub(crate) silent_ticks: AtomicU32,
    /// Whether this node has been in contact with a majority since its start.
    pub(crate) had_contact: AtomicBool,
    pub(crate) observations: parking_lot::Mutex<Observations>,
    /// The highest index that a leader has called committed, and for how many ticks this node has been behind it.
    pub(crate) leader_commit: AtomicU64,
    pub(crate) lagging_ticks: AtomicU32,
    /// Whether the last entries or rows from the leader were refused for lack of room.
    pub(crate) lacks_room: AtomicBool,
    /// See [`Cluster::want_voters`]; 0 until then.
    pub(crate) voters_wanted: AtomicUsize,
    /// The queues of commits that this node sequences, and of commits that it forwards to the leader.
    pub(crate) proposed: mpsc::Sender<Queued>,
    pub(crate) forwarded: mpsc::Sender<Queued>,
    pub(crate) reads: mpsc::Sender<oneshot::Sender<Verdict>>,
    /// Held while a batch is in flight, and while the members are being changed.
    pub(crate) proposing: Mutex<()>,
    pub(crate) changing: Mutex<()>,
    pub(crate) receiver: Mutex<Receiver>,
    /// The revision after which the next backup at this node begins; the maximum if there was none.
    pub(crate) backed_up: AtomicU64,
    /// The commits up to this revision have data that was erased, so no backup gets them.
    pub(crate) erased: AtomicU64,
    pub(crate) last_checkpoint: watch::Sender<Mono>,
    pub(crate) stop: CancellationToken,
    failure: OnceLock<String>,
    pub(crate) world: Arc<dyn World>,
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
        let id = replica.id;
        let state = StateMachine::open(replica, &options, blocking, world.clone()).await?;
        let machine = state.machine.clone();
        let log = state.machine.log.clone();
        let cluster = log.state().contents.cluster;
        let network = Arc::new(Network {
            cluster,
            transport,
            addresses: parking_lot::Mutex::default(),
            waiting: parking_lot::Mutex::default(),
            reassembly: parking_lot::Mutex::default(),
            election_timeout: options.election_timeout,
            world: world.clone(),
        });
        let raft = Raft::new(id, Arc::new(options.raft()?), network.clone(), log, state);
        let raft = in_world(world.clone(), raft).await.map_err(io::Error::other)?;
        // The Raft metrics are empty until its task has started.
        in_world(world.clone(), raft.is_initialized()).await.map_err(io::Error::other)?;
        let (proposed, to_propose) = mpsc::channel(QUEUE);
        let (forwarded, to_forward) = mpsc::channel(QUEUE);
        let (reads, to_read) = mpsc::channel(QUEUE);
        let node = Arc::new(Self {
            id,
            options,
            raft,
            machine,
            network,
            route: watch::Sender::new(Route::Election),
            silent_ticks: AtomicU32::new(0),
            had_contact: AtomicBool::new(false),
            observations: parking_lot::Mutex::default(),
            leader_commit: AtomicU64::new(0),
            lagging_ticks: AtomicU32::new(0),
            lacks_room: AtomicBool::new(false),
            voters_wanted: AtomicUsize::new(0),
            proposed,
            forwarded,
            reads,
            proposing: Mutex::default(),
            changing: Mutex::default(),
            receiver: Mutex::default(),
            backed_up: AtomicU64::new(u64::MAX),
            erased: AtomicU64::new(0),
            last_checkpoint: watch::Sender::new(world.mono()),
            stop: CancellationToken::new(),
            failure: OnceLock::new(),
            world,
        });
        node.spawn("cluster leadership", node.clone().follow_leadership().boxed());
        node.spawn("cluster proposals", node.clone().propose(to_propose).boxed());
        node.spawn("cluster forwarding", node.clone().forward(to_forward).boxed());
        node.spawn("cluster reads", node.clone().serve_reads(to_read).boxed());
        node.spawn("cluster members", node.clone().maintain_members().boxed());
        node.spawn("cluster disk", node.clone().maintain_disk().boxed());
        node.spawn("cluster log", node.clone().maintain_log().boxed());
        node.spawn("cluster health", node.clone().watch_health().boxed());
        node.spawn("cluster clock", node.clone().keep_time().boxed());
        Ok(node)
    }

    /// Runs `work` until the node stops. If `work` fails, the node fails.
    fn spawn(self: &Arc<Self>, name: &'static str, work: BoxFuture<'static, io::Result<()>>) {
        let node = Arc::clone(self);
        let task = async move {
            let reason = tokio::select! {
                biased;
                () = node.stop.cancelled() => return,
                ended = AssertUnwindSafe(work).catch_unwind() => match ended {
                    Ok(Err(error)) => error.to_string(),
                    _ => format!("the task for {name} has ended"),
                },
            };
            drop(node.failure.set(reason));
            node.stop.cancel();
            let _ = node.raft.shutdown().await;
        };
        drop(self.world.spawn(name, Box::pin(in_world(self.world.clone(), task))));
    }

    /// Whether this node has the cluster's data. A node that has just joined must not be read until it does.
    #[must_use]
    pub fn has_data(&self) -> bool {
        self.machine.applied().id.is_some()
    }

    /// The members, as far as this node knows.
    #[must_use]
    pub fn members(&self) -> Vec<Member> {
        let members = self.metrics().membership_config;
        let member = |(node, address): (&u64, &String)| {
            let is_voter = members.voter_ids().any(|voter| voter == *node);
            Member { node: *node, address: address.clone(), is_voter }
        };
        members.nodes().map(member).collect()
    }

    /// This node's status. Queries the disk.
    #[must_use]
    pub fn node_status(&self) -> NodeStatus {
        let metrics = self.metrics();
        let sync_time = self.machine.log.state().sync_time;
        let last = self.machine.log.state().contents.last();
        NodeStatus {
            cluster: self.network.cluster,
            node: self.id,
            leader: match self.route() {
                Route::Here { .. } => Some(self.id),
                Route::To { node, .. } => Some(node),
                Route::Election | Route::NoMajority => None,
            },
            term: metrics.current_term,
            last_entry: last.map_or((0, 0), |id| (id.term, id.index)),
            revision: self.machine.last().revision,
            time: self.world.wall(),
            sync_us: whole_micros(sync_time),
            free_bytes: self.machine.map.free_bytes(),
            is_full: self.is_full(),
            members: self.members(),
            version: env!("CARGO_PKG_VERSION").to_owned(),
            health: self.health(),
        }
    }

    /// The figures of this node's storage. Queries the disk.
    #[must_use]
    pub fn stats(&self) -> ReplicaStats {
        self.machine.map.stats()
    }

    /// The time since this node's last checkpoint, or since its start.
    #[must_use]
    pub fn checkpoint_age(&self) -> Duration {
        self.world.mono().since(*self.last_checkpoint.borrow())
    }

    /// Waits until the node has failed, and returns the reason. Never returns after a regular close.
    pub async fn failure(&self) -> String {
        self.stop.cancelled().await;
        match self.failure.get() {
            Some(reason) => reason.clone(),
            None => std::future::pending().await,
        }
    }

    /// Hands leadership over, if this node has it, and stops. The storage is released when the node is dropped.
    pub async fn close(&self) {
        let closing = async {
            if matches!(self.route(), Route::Here { .. })
                && !self.stop.is_cancelled()
                && let Err(error) = self.hand_over(None).await
            {
                tracing::info!(%error, "leadership was not handed over");
            }
            self.stop.cancel();
            let _ = self.raft.shutdown().await;
            self.machine
                .applied()
                .id
                .into_iter()
                .for_each(|id| self.machine.log.note_committed(id));
            drop(self.machine.log.sync().await);
        };
        in_world(self.world.clone(), closing).await;
    }
}

impl KeySpace for Cluster {
    fn snapshot(&self, level: Level) -> BoxFuture<'_, Result<Arc<dyn Snapshot>, ReadError>> {
        Box::pin(async move {
            match level {
                Level::Linearizable => self.linearize().await.map_err(ReadError::Unavailable)?,
                Level::AtLeast(revision) => {
                    let reached = self.stop.run_until_cancelled(self.machine.reach(revision)).await;
                    reached
                        .ok_or_else(|| ReadError::Unavailable("the engine is closed".to_owned()))?;
                }
                Level::Local => {}
            }
            Ok(self.machine.view() as Arc<dyn Snapshot>)
        })
    }

    fn commit(&self, transaction: Transaction) -> BoxFuture<'_, Result<Committed, CommitError>> {
        Box::pin(self.commit_anywhere(transaction))
    }

    fn watch(&self, range: KeyRange) -> Watch {
        self.machine.registry.watch(range)
    }

    fn now(&self) -> Wall {
        self.machine.known_time().unwrap_or_else(|| self.world.wall().max(self.machine.last().time))
    }

    fn knows_time(&self) -> bool {
        self.machine.known_time().is_some()
    }

    fn commits_after(&self, revision: u64) -> Option<Commits> {
        self.keep_history_after(revision);
        self.machine.log.commits(revision..self.machine.last().revision, self.erased_revision())
    }

    fn status(&self) -> Status {
        Status {
            engine: "raft",
            revision: self.machine.last().revision,
            durable: true,
            disk_bytes: self.machine.map.disk_bytes().0,
            failed: self.failure.get().cloned(),
        }
    }

    fn checkpoint<'a>(&'a self, target: &'a Path) -> BoxFuture<'a, Result<u64, ReadError>> {
        Box::pin(async move {
            // Without a majority, a backup of this node's data is all the more valuable.
            let current = self.linearize().await;
            let view = self.machine.view();
            let cluster = self.network.cluster;
            let target = target.to_owned();
            let log = self.machine.log.clone();
            let backed_up = view.revision();
            let erased = self.erased_revision();
            let backup = move || {
                let since = |revision| {
                    log.commits(revision..view.revision(), erased)?.map(Result::ok).collect()
                };
                Ok(view.backup(&target, cluster, &since))
            };
            let revision = self
                .machine
                .blocking
                .run(backup)
                .await
                .map_err(|error| ReadError::Unavailable(error.to_string()))??;
            self.keep_history_after(backed_up);
            current.map(|()| revision).map_err(|why| {
                ReadError::Unavailable(format!("the backup was written up to revision {revision}, but other nodes may have more: {why}"))
            })
        })
    }
}

impl fmt::Debug for Cluster {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Cluster(node {:016x}, {:?})", self.id, self.route())
    }
}
