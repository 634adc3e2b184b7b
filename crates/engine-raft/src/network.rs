//! RPC client to other nodes: for openraft, for commits and reads, and for an operator's commands.

use crate::{
    messages::{ANY, Command, Envelope, NodeStatus, Piece, Rejection, Reply, Request},
    pieces::{self, PIECES_PER_TIMEOUT, Reassembly, WHOLE_BYTES_MAX},
    records::{decode, encode},
};
use bytes::Bytes;
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use parking_lot::{Mutex, MutexGuard};
use std::{collections::BTreeMap, io, pin::pin, sync::Arc, time::Duration};

/// Timeout of a commit or a read, over all attempts.
pub(crate) const REQUEST_TIMEOUT: Duration = Duration::from_secs(30);
/// The request timeout in election timeouts.
const TIMEOUTS: u32 = 5;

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
    addresses: Mutex<BTreeMap<u64, String>>,
    /// When each node last forwarded a commit or a read, after which it waits for the commit index to advance.
    waiting: Mutex<BTreeMap<u64, Mono>>,
    reassembly: Mutex<Reassembly>,
    election_timeout: Duration,
    pub(crate) world: Arc<dyn World>,
}

impl Network {
    pub(crate) fn new(
        cluster: u64,
        transport: Arc<dyn Transport>,
        election_timeout: Duration,
        world: Arc<dyn World>,
    ) -> Self {
        Self {
            cluster,
            transport,
            addresses: Mutex::default(),
            waiting: Mutex::default(),
            reassembly: Mutex::default(),
            election_timeout,
            world,
        }
    }

    pub(crate) fn addresses(&self) -> MutexGuard<'_, BTreeMap<u64, String>> {
        self.addresses.lock()
    }

    pub(crate) fn reassembly(&self) -> MutexGuard<'_, Reassembly> {
        self.reassembly.lock()
    }

    pub(crate) fn note_waiting(&self, node: u64) {
        self.waiting.lock().insert(node, self.world.mono());
    }

    pub(crate) fn is_waiting(&self, node: u64) -> bool {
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
            return Box::pin(self.send_in_pieces(address, node, timeout, request.into())).await;
        }
        self.send(address, timeout, request).await
    }

    /// Sends the encoded `request` in pieces. The timeout applies to each.
    async fn send_in_pieces(
        &self,
        address: &str,
        node: u64,
        timeout: Timeout,
        request: Bytes,
    ) -> io::Result<Reply> {
        let id = self.world.random();
        let total = request.len();
        let send = async |offset: usize, end: usize| {
            let piece = Piece { id, total, offset, bytes: request.slice(offset..end) };
            let envelope =
                Envelope { cluster: self.cluster, node, request: Request::Piece { piece } };
            let began = self.world.mono();
            let reply = self.send(address, timeout.for_handling(end), encode(&envelope)).await;
            reply.map(|reply| (reply, self.world.mono().since(began)))
        };

        // The receiver acts on a request only after its last piece, so until then the request counts as not sent.
        let unsent = |error| io::Error::new(io::ErrorKind::NotConnected, error);
        // An empty piece measures the round trip.
        let round_trip = match send(0, 0).await {
            Ok((_, took)) => took.min(self.election_timeout / 4),
            Err(error) if matches!(Rejection::of(&error), Some(Rejection::NewerRequest(_))) => {
                return self.send(address, timeout.for_handling(total), request.into()).await;
            }
            Err(error) => return Err(unsent(error)),
        };

        let aim = round_trip + self.election_timeout / PIECES_PER_TIMEOUT;
        let mut offset = 0;
        let mut size = WHOLE_BYTES_MAX;
        while offset + size < total {
            let (_, took) = send(offset, offset + size).await.map_err(unsent)?;
            offset += size;
            size = pieces::next_size(size, took, aim);
        }
        let (reply, _) = send(offset, total).await?;
        Ok(reply)
    }

    async fn send(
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
struct Timeout {
    length: Duration,
    /// Whether the reply waits for the entry in flight. Then the time begins again for as long as pieces arrive here.
    follows_log: bool,
}

impl Timeout {
    /// Adds the time to decode and store a request: one second for 10 MB.
    fn for_handling(self, bytes: usize) -> Self {
        Self { length: self.length + Duration::from_micros(bytes as u64 / 10), ..self }
    }
}

/// Another node.
pub(crate) struct Peer {
    pub(crate) network: Arc<Network>,
    pub(crate) node: u64,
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
}
