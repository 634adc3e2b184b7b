//! openraft's network interface: its requests become ours, and go to a [`Peer`].

use crate::{
    messages::{Reply, Request},
    network::{Network, Peer},
    records::Types,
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
use outrigger_kernel::{BoxFuture, Deadline, within};
use std::{io, sync::Arc, time::Duration};

/// How long an update of the commit index waits for the next entry, to share its request.
const COMMIT_INDEX_DELAY: Duration = Duration::from_millis(1);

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
        request_vote(self, rpc, Ballot::Vote).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types>,
        _: RPCOption,
    ) -> Result<VoteResponse<Types>, RPCError<Types>> {
        request_vote(self, rpc, Ballot::PreVote).await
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

/// Which round of an election a vote is asked for.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Ballot {
    PreVote,
    Vote,
}

async fn request_vote(
    peer: &Peer,
    rpc: VoteRequest<Types>,
    ballot: Ballot,
) -> Result<VoteResponse<Types>, RPCError<Types>> {
    let vote = rpc.vote.into();
    let last = rpc.last_log_id.map(Into::into);
    let is_transfer = rpc.leadership_transfer;
    let is_pre_vote = ballot == Ballot::PreVote;
    match peer.call(Request::Vote { vote, last, is_transfer, is_pre_vote }).await {
        Ok(Reply::Vote { vote, last, is_granted }) => Ok(VoteResponse {
            vote: vote.into(),
            vote_granted: is_granted,
            last_log_id: last.map(Into::into),
        }),
        other => Err(failed(other)),
    }
}

/// The error that makes openraft retry after a backoff.
fn failed(reply: io::Result<Reply>) -> RPCError<Types> {
    Unreachable::new(&reply.err().unwrap_or_else(|| io::ErrorKind::InvalidData.into())).into()
}
