//! RPC server: handles the requests of other nodes.

use crate::{
    clock,
    commits::Committer,
    core::Core,
    leadership::Leadership,
    members::{Forwarding, Roster},
    messages::{ANY, Envelope, OTHER_CLUSTER, Reply, Request},
    observer::Observer,
    reads::ReadIndex,
    records::{Entry, Types, decode, encode},
    runtime::in_world,
    snapshot::{Receiver, SnapshotData},
};
use openraft::{
    Snapshot,
    raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest},
};
use std::{
    io,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
};
use tokio::sync::Mutex;

/// Once a write of the log has waited for this many election timeouts, the requests that wait with it have been given up.
const HUNG_TIMEOUTS: u32 = 5;

/// The response to `request` from a node that has neither founded nor joined a cluster yet. One that `has_data` refuses to
/// report that, so that no other node founds a cluster without this data.
#[must_use]
pub fn answer_without_cluster(request: &[u8], has_data: bool) -> Vec<u8> {
    encode(&match decode(request) {
        _ if has_data => Reply::Refused {
            reason: "it has data, and is starting or in no cluster yet (only one node of a new cluster may have data)".to_owned(),
        },
        Ok(Envelope { cluster: ANY, request: Request::Status, .. }) => {
            Reply::Status { status: None }
        }
        _ => Reply::Refused { reason: "that node belongs to no cluster yet".to_owned() },
    })
}

/// Passes each request to the part of the node that it is for.
pub(crate) struct Server {
    pub(crate) core: Arc<Core>,
    pub(crate) observer: Arc<Observer>,
    pub(crate) leadership: Arc<Leadership>,
    pub(crate) committer: Arc<Committer>,
    pub(crate) read_index: Arc<ReadIndex>,
    pub(crate) roster: Arc<Roster>,
    /// Whether the last entries or rows from the leader were refused for lack of room.
    pub(crate) lacks_room: AtomicBool,
    pub(crate) receiver: Mutex<Receiver>,
}

impl Server {
    pub(crate) async fn answer(&self, request: Vec<u8>) -> Vec<u8> {
        let reply = self.handle(request).await;
        encode(&reply.unwrap_or_else(|error| Reply::Refused { reason: error.to_string() }))
    }

    async fn handle(&self, request: Vec<u8>) -> io::Result<Reply> {
        let mut envelope = self.decode_own(&request)?;
        if let Request::Piece { piece } = &envelope.request {
            let whole = self.core.network.reassembly().add(piece, self.core.world.mono())?;
            let Some(whole) = whole else { return Ok(Reply::Done) };
            envelope = self.decode_own(&whole)?;
        }
        let Envelope { node, request, .. } = envelope;
        self.check_disk(&request).await?;
        // A node that forwards a command addresses it to the leader, so no command is forwarded twice.
        let forwarding = if node == ANY { Forwarding::Allowed } else { Forwarding::Forbidden };
        in_world(self.core.world.clone(), self.reply(request, forwarding)).await
    }

    /// Decodes a request, and refuses one that is meant for another node.
    fn decode_own(&self, request: &[u8]) -> io::Result<Envelope> {
        let envelope: Envelope = decode(request)?;
        if ![ANY, self.core.network.cluster].contains(&envelope.cluster) {
            return Err(io::Error::other(OTHER_CLUSTER));
        }
        if ![ANY, self.core.id].contains(&envelope.node) {
            return Err(io::Error::other("another node has that address"));
        }
        Ok(envelope)
    }

    /// Refuses a request that would wait for a hung disk, or meet a full one and so end this node. For the leader the node
    /// is then as good as down, and is caught up when it has recovered.
    async fn check_disk(&self, request: &Request) -> io::Result<()> {
        match request {
            Request::Append { .. } | Request::Vote { .. }
                if self.core.machine.log.waits().current
                    > self.core.options.election_timeout * HUNG_TIMEOUTS =>
            {
                Err(io::Error::other("the disk of that node hangs"))
            }
            // Heartbeats are refused with the data: a majority that answers them must be able to commit.
            Request::Append { entries, .. } if entries.is_empty() => {
                self.refuse_if(self.lacks_room.load(Ordering::Relaxed) && self.core.is_full())
            }
            Request::Append { entries, .. } => self.refuse_if(self.lacks_log_room(entries).await?),
            Request::Rows { .. } | Request::Install { .. } => self.refuse_if(self.core.is_full()),
            _ => Ok(()),
        }
    }

    async fn lacks_log_room(&self, entries: &[Entry]) -> io::Result<bool> {
        let map = self.core.machine.map.clone();
        let bytes = entries.iter().map(Entry::bytes).sum();
        if map.lacks_room(bytes, true, self.core.world.mono()).is_none() {
            return Ok(false);
        }
        // The reserve is for elections and changes of the members.
        let may_use_reserve = entries.iter().all(|entry| entry.batch().is_none());
        self.core.machine.blocking.run(move || Ok(map.lacks_log_room(bytes, may_use_reserve))).await
    }

    fn refuse_if(&self, lacks_room: bool) -> io::Result<()> {
        if !self.lacks_room.swap(lacks_room, Ordering::Relaxed) && lacks_room {
            tracing::warn!("the disk is full, so this node falls behind; free some space");
        }
        if lacks_room { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    async fn append(&self, request: AppendEntriesRequest<Types>) -> io::Result<Reply> {
        let commit_index = request.leader_commit.map_or(0, |id| id.index);
        Ok(match self.core.raft.append_entries(request).await.map_err(io::Error::other)? {
            AppendEntriesResponse::Success => {
                self.leadership.note_append(commit_index);
                Reply::Done
            }
            AppendEntriesResponse::Conflict => Reply::Conflict,
            AppendEntriesResponse::HigherVote(vote) => {
                Reply::Vote { vote: vote.into(), last: None, is_granted: false }
            }
            AppendEntriesResponse::PartialSuccess(_) => {
                return Err(io::ErrorKind::Unsupported.into());
            }
        })
    }

    async fn reply(&self, request: Request, forwarding: Forwarding) -> io::Result<Reply> {
        Ok(match request {
            Request::Append { vote, previous, entries, committed } => {
                let request = AppendEntriesRequest {
                    vote: vote.into(),
                    prev_log_id: previous.map(Into::into),
                    entries: entries.into_iter().map(Into::into).collect(),
                    leader_commit: committed.map(Into::into),
                };
                self.append(request).await?
            }
            Request::Vote { vote, last, is_transfer, is_pre_vote } => {
                let vote = vote.into();
                let last_log_id = last.map(Into::into);
                let request = VoteRequest { vote, last_log_id, leadership_transfer: is_transfer };
                let response = if is_pre_vote {
                    self.core.raft.pre_vote(request).await
                } else {
                    self.core.raft.vote(request).await
                };
                let response = response.map_err(io::Error::other)?;
                let last = response.last_log_id.map(Into::into);
                Reply::Vote { vote: response.vote.into(), last, is_granted: response.vote_granted }
            }
            Request::Transfer { vote, to, last } => {
                let request = TransferLeaderRequest::new(vote.into(), to, last.map(Into::into));
                let handled = self.core.raft.handle_transfer_leader(request).await;
                handled.map_err(io::Error::other)?.map_err(io::Error::other)?;
                Reply::Done
            }
            Request::Rows { snapshot, page, rows } => {
                self.receiver.lock().await.add(&self.core.machine, snapshot, page, rows).await?;
                Reply::Done
            }
            Request::Install { snapshot, pages, vote, head } => {
                let map = self.receiver.lock().await.take(snapshot, pages)?;
                let meta = head.applied.clone().into();
                let snapshot = Snapshot { meta, snapshot: SnapshotData::Received(head, map) };
                let response = self.core.raft.install_full_snapshot(vote.into(), snapshot).await;
                let vote = response.map_err(io::Error::other)?.vote.into();
                Reply::Vote { vote, last: None, is_granted: false }
            }
            Request::Commit { from, proposals } => {
                self.core.network.note_waiting(from);
                Reply::Verdicts { verdicts: self.committer.commit_forwarded(proposals).await }
            }
            Request::ReadIndex { from } => {
                self.core.network.note_waiting(from);
                Reply::Verdicts { verdicts: vec![self.read_index.read_forwarded().await] }
            }
            Request::Piece { .. } => return Err(io::ErrorKind::InvalidData.into()),
            Request::Clock => clock::reply(&self.core),
            Request::Status => Reply::Status { status: Some(self.observer.node_status()) },
            Request::Command { command } => {
                Box::pin(self.roster.execute_command(command, forwarding)).await?;
                Reply::Done
            }
        })
    }
}
