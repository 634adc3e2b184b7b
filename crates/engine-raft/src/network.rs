//! RPC client to other nodes: for openraft, for commits and reads, and for an operator's commands.

use crate::{
    cluster::REQUEST_TIMEOUT,
    messages::{ANY, Command, Envelope, NodeStatus, Rejection, Reply, Request},
    pieces::{Reassembly, WHOLE_BYTES_MAX},
    records::{Types, decode, encode},
    snapshot::{self, SnapshotData},
};
use futures_util::{
    Stream, StreamExt,
    stream::{self, BoxStream},
};
use openraft::{
    RaftNetworkFactory, RaftNetworkV2,
    errors::{RPCError, ReplicationClosed, StreamingError, Unreachable},
    network::{RPCOption, stream_append_sequential},
    raft::{
        AppendEntriesRequest, AppendEntriesResponse, SnapshotResponse, StreamAppendResult,
        TransferLeaderRequest, TransferLeaderResponse, VoteRequest, VoteResponse,
    },
    type_config::alias::{SnapshotOf, VoteOf},
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, io, pin::pin, sync::Arc, time::Duration};

/// The request timeout in election timeouts.
const TIMEOUTS: u32 = 5;

/// How long an update of the commit index waits for the next entry, to share its request.
const COMMIT_INDEX_DELAY: Duration = Duration::from_millis(1);

/// Carries requests to [`crate::Cluster::answer`] of other nodes.
pub trait Transport: Send + Sync + 'static {
    /// Sends `request` to `address` at most once, and waits for the response without a timeout. An error of the kind
    /// [`io::ErrorKind::NotConnected`] means that the request was not sent.
    fn call<'a>(&'a self, address: &'a str, request: Vec<u8>)
    -> BoxFuture<'a, io::Result<Vec<u8>>>;
}

/// Requests the status of the node at `address`; `None` if it belongs to no cluster yet.
///
/// # Errors
/// If the request fails.
pub async fn status(transport: &dyn Transport, address: &str) -> io::Result<Option<NodeStatus>> {
    let request = encode(&Envelope { cluster: ANY, node: ANY, request: Request::Status });
    match exchange(transport, address, request).await? {
        Reply::Status { status } => Ok(status),
        _ => Err(io::ErrorKind::InvalidData.into()),
    }
}

/// Sends `command` to the cluster of the node at `address`.
///
/// # Errors
/// If the request fails or the cluster refuses the command; with the reason.
pub async fn command(transport: &dyn Transport, address: &str, command: Command) -> io::Result<()> {
    let request = Envelope { cluster: ANY, node: ANY, request: Request::Command { command } };
    exchange(transport, address, encode(&request)).await.map(drop)
}

async fn exchange(transport: &dyn Transport, address: &str, request: Vec<u8>) -> io::Result<Reply> {
    match decode(&transport.call(address, request).await?)? {
        Reply::Refused { reason } => Err(io::Error::other(Rejection::decode(reason))),
        reply => Ok(reply),
    }
}

/// A node's client for the other nodes of its cluster.
pub(crate) struct Network {
    pub(crate) cluster: u64,
    pub(crate) transport: Arc<dyn Transport>,
    /// Looked up for every request, since a node may move.
    pub(crate) addresses: Mutex<BTreeMap<u64, String>>,
    /// When each node last forwarded a commit or a read, after which it waits for the commit index to advance.
    pub(crate) waiting: Mutex<BTreeMap<u64, Mono>>,
    pub(crate) reassembly: Mutex<Reassembly>,
    pub(crate) election_timeout: Duration,
    pub(crate) world: Arc<dyn World>,
}

impl Network {
    pub(crate) fn addresses(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        self.addresses.lock()
    }

    pub(crate) fn reassembly(&self) -> MutexGuard<'_, Reassembly> {
        self.reassembly.lock()
    }

    pub(crate) fn note_waiting(&self, node: u64) {
        self.waiting.lock().insert(node, self.world.mono());
    }

    fn is_waiting(&self, node: u64) -> bool {
        let waiting = self.waiting.lock();
        waiting
            .get(&node)
            .is_some_and(|at| self.world.mono().since(*at) < self.election_timeout / 4)
    }

    pub(crate) fn peer(self: &Arc<Self>, node: u64) -> Peer {
        Peer { network: Arc::clone(self), node }
    }

    /// Sends a request to `address`. It is meant for the node with the id `node`, or with `ANY` for any node of this
    /// cluster.
    pub(crate) async fn call(
        &self,
        address: &str,
        node: u64,
        timeouts: u32,
        request: Request,
    ) -> io::Result<Reply> {
        let follows_log = matches!(request, Request::Commit { .. } | Request::ReadIndex { .. });
        let timeout = Timeout { length: self.election_timeout * timeouts, follows_log };
        let request = encode(&Envelope { cluster: self.cluster, node, request });
        if request.len() > WHOLE_BYTES_MAX {
            return Box::pin(self.send_in_pieces((address, node), timeout, request.into())).await;
        }
        self.send(address, timeout, request).await
    }

    pub(crate) async fn send(
        &self,
        address: &str,
        Timeout { length, follows_log }: Timeout,
        request: Vec<u8>,
    ) -> io::Result<Reply> {
        let world = &*self.world;
        let mut rpc = pin!(exchange(&*self.transport, address, request));
        let latest = Deadline::after(world, REQUEST_TIMEOUT);
        loop {
            let began = world.mono();
            if let Ok(reply) = within(world, Deadline::after(world, length), &mut rpc).await {
                return reply;
            }
            let is_log_arriving = self.reassembly().last_arrival > Some(began);
            if !(follows_log && is_log_arriving) || latest.expired(world.mono()) {
                return Err(io::ErrorKind::TimedOut.into());
            }
        }
    }
}

/// How long a reply is waited for.
#[derive(Clone, Copy)]
pub(crate) struct Timeout {
    pub(crate) length: Duration,
    /// Whether the reply waits for the entry in flight. Then the time begins again for as long as pieces arrive here.
    pub(crate) follows_log: bool,
}

/// Another node.
pub(crate) struct Peer {
    pub(crate) network: Arc<Network>,
    node: u64,
}

impl Peer {
    pub(crate) async fn call(&self, request: Request) -> io::Result<Reply> {
        self.call_within(TIMEOUTS, request).await
    }

    pub(crate) async fn call_within(&self, timeouts: u32, request: Request) -> io::Result<Reply> {
        let address = self.network.addresses().get(&self.node).cloned();
        self.network
            .call(&address.ok_or(io::ErrorKind::NotConnected)?, self.node, timeouts, request)
            .await
    }

    async fn request_vote(
        &self,
        rpc: VoteRequest<Types>,
        is_pre_vote: bool,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        let vote = rpc.vote.into();
        let last = rpc.last_log_id.map(Into::into);
        match self
            .call(Request::Vote { vote, last, is_transfer: rpc.leadership_transfer, is_pre_vote })
            .await
        {
            Ok(Reply::Vote { vote, last, is_granted }) => Ok(VoteResponse {
                vote: vote.into(),
                vote_granted: is_granted,
                last_log_id: last.map(Into::into),
            }),
            other => Err(failed(other)),
        }
    }
}

/// The error that makes openraft retry after a backoff.
fn failed(reply: io::Result<Reply>) -> RPCError<Types> {
    Unreachable::new(&reply.err().unwrap_or_else(|| io::ErrorKind::InvalidData.into())).into()
}

impl RaftNetworkFactory<Types> for Arc<Network> {
    type Network = Peer;

    async fn new_client(&mut self, node: u64, address: &String) -> Peer {
        self.addresses().entry(node).or_insert_with(|| address.clone());
        self.peer(node)
    }
}

impl RaftNetworkV2<Types> for Peer {
    type SnapshotData = SnapshotData;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types>,
        _: RPCOption,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        let request = Request::Append {
            vote: rpc.vote.into(),
            previous: rpc.prev_log_id.map(Into::into),
            entries: rpc.entries.into_iter().map(Into::into).collect(),
            committed: rpc.leader_commit.map(Into::into),
        };
        match self.call(request).await {
            Ok(Reply::Done) => Ok(AppendEntriesResponse::Success),
            Ok(Reply::Conflict) => Ok(AppendEntriesResponse::Conflict),
            Ok(Reply::Vote { vote, .. }) => Ok(AppendEntriesResponse::HigherVote(vote.into())),
            other => Err(failed(other)),
        }
    }

    /// Skips a request without entries when another follows immediately. Under load that halves the requests to a
    /// follower.
    fn stream_append<'s, S>(
        &'s mut self,
        requests: S,
        option: RPCOption,
    ) -> BoxFuture<
        's,
        Result<BoxStream<'s, Result<StreamAppendResult<Types>, RPCError<Types>>>, RPCError<Types>>,
    >
    where
        S: Stream<Item = AppendEntriesRequest<Types>> + Send + Unpin + 'static,
    {
        let state = (requests.fuse(), self.network.peer(self.node));
        let merged = stream::unfold(state, |(mut requests, peer)| async move {
            let mut request = requests.next().await?;
            let world = &*peer.network.world;
            if request.entries.is_empty()
                && !peer.network.is_waiting(peer.node)
                && let Ok(Some(next)) =
                    within(world, Deadline::after(world, COMMIT_INDEX_DELAY), requests.next()).await
            {
                request = next;
            }
            Some((request, (requests, peer)))
        });
        stream_append_sequential(self, merged.boxed(), option)
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(rpc, false).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        self.request_vote(rpc, true).await
    }

    async fn full_snapshot(
        &mut self,
        vote: VoteOf<Types>,
        snapshot: SnapshotOf<Types, SnapshotData>,
        cancel: impl Future<Output = ReplicationClosed> + Send + 'static,
        _: RPCOption,
    ) -> Result<SnapshotResponse<Types>, StreamingError<Types>> {
        tokio::select! {
            biased;
            closed = cancel => Err(closed.into()),
            sent = snapshot::send(self, vote.into(), snapshot.snapshot) => {
                sent.map(|vote| SnapshotResponse::new(vote.into())).map_err(|error| Unreachable::new(&error).into())
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        rpc: TransferLeaderRequest<Types>,
        _: RPCOption,
    ) -> Result<TransferLeaderResponse<Types>, RPCError<Types>> {
        let vote = (*rpc.from_leader()).into();
        let last = rpc.last_log_id().copied().map(Into::into);
        match self.call(Request::Transfer { vote, to: *rpc.to_node_id(), last }).await {
            Ok(Reply::Done) => Ok(Ok(())),
            other => Err(failed(other)),
        }
    }
}
