//! RPC server: handles the requests of other nodes.

use crate::{
    Cluster,
    messages::{ANY, Envelope, OTHER_CLUSTER, Reply, Request},
    records::{Entry, Types, decode, encode},
    runtime::in_world,
    snapshot::SnapshotData,
};
use openraft::{
    Snapshot,
    raft::{AppendEntriesRequest, AppendEntriesResponse, TransferLeaderRequest, VoteRequest},
};
use std::{io, sync::atomic::Ordering};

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

impl Cluster {
    /// Handles a request that a [`crate::Transport`] has delivered, and returns the response.
    pub async fn answer(&self, request: Vec<u8>) -> Vec<u8> {
        let reply = self.handle(request).await;
        encode(&reply.unwrap_or_else(|error| Reply::Refused { reason: error.to_string() }))
    }

    async fn handle(&self, request: Vec<u8>) -> io::Result<Reply> {
        let mut envelope = self.decode_own(&request)?;
        if let Request::Piece { piece } = &envelope.request {
            let whole = self.network.reassembly().add(piece, self.world.mono())?;
            let Some(whole) = whole else { return Ok(Reply::Done) };
            envelope = self.decode_own(&whole)?;
        }
        let Envelope { node, request, .. } = envelope;
        self.check_disk(&request).await?;
        in_world(self.world.clone(), self.reply(request, node == ANY)).await
    }

    /// Decodes a request, and refuses one that is meant for another node.
    fn decode_own(&self, request: &[u8]) -> io::Result<Envelope> {
        let envelope: Envelope = decode(request)?;
        if ![ANY, self.network.cluster].contains(&envelope.cluster) {
            return Err(io::Error::other(OTHER_CLUSTER));
        }
        if ![ANY, self.id].contains(&envelope.node) {
            return Err(io::Error::other("another node has that address"));
        }
        Ok(envelope)
    }

    /// Refuses a request that would wait for a hung disk, or meet a full one and so end this node. For the leader the node
    /// is then as good as down, and is caught up when it has recovered.
    async fn check_disk(&self, request: &Request) -> io::Result<()> {
        match request {
            Request::Append { .. } | Request::Vote { .. }
                if self.machine.log.waits().0 > self.options.election_timeout * HUNG_TIMEOUTS =>
            {
                Err(io::Error::other("the disk of that node hangs"))
            }
            // Heartbeats are refused with the data: a majority that answers them must be able to commit.
            Request::Append { entries, .. } if entries.is_empty() => {
                self.refuse_if(self.lacks_room.load(Ordering::Relaxed) && self.is_full())
            }
            Request::Append { entries, .. } => self.refuse_if(self.lacks_log_room(entries).await?),
            Request::Rows { .. } | Request::Install { .. } => self.refuse_if(self.is_full()),
            _ => Ok(()),
        }
    }

    async fn lacks_log_room(&self, entries: &[Entry]) -> io::Result<bool> {
        let map = self.machine.map.clone();
        let bytes = entries.iter().map(Entry::bytes).sum();
        if map.lacks_room(bytes, true, self.world.mono()).is_none() {
            return Ok(false);
        }
        // The reserve is for elections and changes of the members.
        let may_use_reserve = entries.iter().all(|entry| entry.batch().is_none());
        self.machine.blocking.run(move || Ok(map.lacks_log_room(bytes, may_use_reserve))).await
    }

    fn refuse_if(&self, lacks_room: bool) -> io::Result<()> {
        if !self.lacks_room.swap(lacks_room, Ordering::Relaxed) && lacks_room {
            tracing::warn!("the disk is full, so this node falls behind; free some space");
        }
        if lacks_room { Err(io::ErrorKind::StorageFull.into()) } else { Ok(()) }
    }

    async fn append(&self, request: AppendEntriesRequest<Types>) -> io::Result<Reply> {
        let index = request.leader_commit.map_or(0, |id| id.index);
        Ok(match self.raft.append_entries(request).await.map_err(io::Error::other)? {
            AppendEntriesResponse::Success => {
                self.note_contact();
                self.leader_commit.fetch_max(index, Ordering::Relaxed);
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

    async fn reply(&self, request: Request, may_forward: bool) -> io::Result<Reply> {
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
                    self.raft.pre_vote(request).await
                } else {
                    self.raft.vote(request).await
                };
                let response = response.map_err(io::Error::other)?;
                let last = response.last_log_id.map(Into::into);
                Reply::Vote { vote: response.vote.into(), last, is_granted: response.vote_granted }
            }
            Request::Transfer { vote, to, last } => {
                let request = TransferLeaderRequest::new(vote.into(), to, last.map(Into::into));
                let handled = self.raft.handle_transfer_leader(request).await;
                handled.map_err(io::Error::other)?.map_err(io::Error::other)?;
                Reply::Done
            }
            Request::Rows { snapshot, page, rows } => {
                self.receiver.lock().await.add(&self.machine, snapshot, page, rows).await?;
                Reply::Done
            }
            Request::Install { snapshot, pages, vote, head } => {
                let map = self.receiver.lock().await.take(snapshot, pages)?;
                let meta = head.applied.clone().into();
                let snapshot = Snapshot { meta, snapshot: SnapshotData::Received(head, map) };
                let response = self.raft.install_full_snapshot(vote.into(), snapshot).await;
                let vote = response.map_err(io::Error::other)?.vote.into();
                Reply::Vote { vote, last: None, is_granted: false }
            }
            Request::Commit { from, proposals } => {
                self.network.note_waiting(from);
                Reply::Verdicts { verdicts: self.commit_forwarded(proposals).await }
            }
            Request::ReadIndex { from } => {
                self.network.note_waiting(from);
                Reply::Verdicts { verdicts: vec![self.read_forwarded().await] }
            }
            Request::Piece { .. } => return Err(io::ErrorKind::InvalidData.into()),
            Request::Clock => self.clock_reply(),
            Request::Status => Reply::Status { status: Some(self.node_status()) },
            Request::Command { command } => {
                Box::pin(self.execute_command(command, may_forward)).await?;
                Reply::Done
            }
        })
    }
}
