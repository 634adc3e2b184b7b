//! RPC requests and replies between nodes. Every request names the cluster and the node that it is meant for, since an
//! address may pass to another node.

use crate::records::{Applied, Entry, EntryId, Vote};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    CommitError, Committed, Entry as Row, Transaction,
    replica::CommitIds,
    wire::{Malformed, Reader, Wire, layout},
};

/// Stands for any cluster or any node.
pub(crate) const ANY: u64 = 0;

// A refusal travels as text. These two texts are a part of the protocol, which all releases read.
pub(crate) const OTHER_CLUSTER: &str = "that node belongs to another cluster";
const NEWER_REQUEST: &str = "a request of a newer release";

/// Why another node has not taken a request.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Rejection {
    #[error("{OTHER_CLUSTER}")]
    OtherCluster,
    #[error("it has another cluster secret, or is not a cluster node ({0})")]
    OtherSecret(std::io::Error),
    /// It does not know that kind of request.
    #[error("{0}")]
    NewerRequest(String),
    #[error("{0}")]
    Other(String),
}

impl Rejection {
    /// Decodes the `reason` of a [`Reply::Refused`].
    pub(crate) fn decode(reason: String) -> Self {
        if reason == OTHER_CLUSTER {
            Self::OtherCluster
        } else if reason.contains(NEWER_REQUEST) {
            Self::NewerRequest(reason)
        } else {
            Self::Other(reason)
        }
    }

    /// The rejection that has caused `error`, if one has.
    pub(crate) fn of(error: &std::io::Error) -> Option<&Self> {
        let cause = error.get_ref()?;
        cause.downcast_ref().or_else(|| Self::of(cause.downcast_ref()?))
    }
}

pub(crate) struct Envelope {
    pub(crate) cluster: u64,
    pub(crate) node: u64,
    pub(crate) request: Request,
}

pub(crate) enum Request {
    Append {
        vote: Vote,
        previous: Option<EntryId>,
        entries: Vec<Entry>,
        committed: Option<EntryId>,
    },
    Vote {
        vote: Vote,
        last: Option<EntryId>,
        is_transfer: bool,
        is_pre_vote: bool,
    },
    Transfer {
        vote: Vote,
        to: u64,
        last: Option<EntryId>,
    },
    /// A page of a snapshot. Pages count from 0.
    Rows {
        snapshot: u64,
        page: u64,
        rows: Vec<Row>,
    },
    Install {
        snapshot: u64,
        pages: u64,
        vote: Vote,
        head: SnapshotHead,
    },
    Commit {
        from: u64,
        proposals: Vec<Proposal>,
    },
    ReadIndex {
        from: u64,
    },
    Status,
    Command {
        command: Command,
    },
    /// The last piece of a request gets the reply to that request.
    Piece {
        piece: Piece,
    },
    Clock,
}

/// The applied state without its rows.
#[derive(Clone)]
pub(crate) struct SnapshotHead {
    pub(crate) applied: Applied,
    pub(crate) last: Committed,
    pub(crate) ids: CommitIds,
}

/// A part of an encoded [`Envelope`] of `total` bytes.
pub(crate) struct Piece {
    pub(crate) id: u64,
    pub(crate) total: usize,
    pub(crate) offset: usize,
    pub(crate) bytes: Bytes,
}

pub(crate) enum Reply {
    Done,
    Refused {
        reason: String,
    },
    /// The entry before those that were sent is not in the log.
    Conflict,
    Vote {
        vote: Vote,
        last: Option<EntryId>,
        is_granted: bool,
    },
    Verdicts {
        verdicts: Vec<Verdict>,
    },
    Status {
        status: Option<NodeStatus>,
    },
    /// The node's wall clock, and the cluster's time if it knows that.
    Clock {
        wall: Wall,
        cluster: Option<Wall>,
    },
}

/// A commit on its way to the leader.
pub(crate) struct Proposal {
    pub(crate) transaction: Transaction,
    /// A revision up to which the transaction is known not to be committed.
    pub(crate) after: u64,
}

/// The outcome of one attempt to commit or to read.
#[derive(Clone)]
pub(crate) enum Verdict {
    /// Success. For a read, `committed` is the last commit that the read must see.
    Accepted {
        committed: Committed,
    },
    Refused {
        error: CommitError,
    },
    /// Nothing happened, and the next attempt may succeed.
    Retry,
    /// The transaction may or may not be committed.
    Uncertain,
    /// The leader has forgotten ids since [`Proposal::after`].
    Forgotten,
    NoMajority,
}

/// A change to the cluster. Any node forwards it to the leader.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Adds a learner, or changes the address of a member.
    Join {
        /// The node's id.
        node: u64,
        /// The address at which the other nodes reach it.
        address: String,
    },
    /// Removes a member. A learner that has caught up takes the place of a voter.
    Remove {
        /// The node's id.
        node: u64,
    },
    /// Makes five voters of three voters and two learners.
    Promote,
    /// Passes leadership to another voter.
    HandOver,
}

/// The status that a node reports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeStatus {
    /// The id of its cluster.
    pub cluster: u64,
    /// Its own id.
    pub node: u64,
    /// The leader, if it is in contact with one that has a majority.
    pub leader: Option<u64>,
    /// The Raft term: it grows with every election.
    pub term: u64,
    /// The term and the index of the last entry in its log, committed or not. The greater pair is the more complete log.
    pub last_entry: (u64, u64),
    /// The last revision that it has applied.
    pub revision: u64,
    /// Its wall clock time.
    pub time: Wall,
    /// A moving average of how long a sync of its log takes, in microseconds.
    pub sync_us: u64,
    /// Free bytes on its disk.
    pub free_bytes: u64,
    /// Whether the free space is down to the reserve for deletes.
    pub is_full: bool,
    /// The members that it knows of.
    pub members: Vec<Member>,
    /// Its release version.
    pub version: String,
    /// Its links and its disk. The last part of a reply: 0.2 neither sends nor reads it.
    pub health: Health,
}

/// What a node has found out about its links to the other members, and about its disk.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Health {
    /// Whether it has watched its links for long enough to tell.
    pub knows_links: bool,
    /// The members that it does not reach, each with the number of attempts in a row that failed.
    pub missed: Vec<(u64, u64)>,
    /// The members that it reaches, that reach it, and whose disks do not stall.
    pub linked: Vec<u64>,
    /// If its disk stalls: how long the current or the last write of its log has taken, in milliseconds.
    pub stall_ms: Option<u64>,
}

impl Health {
    /// Whether its requests to `node` keep failing.
    #[must_use]
    pub fn cannot_reach(&self, node: u64) -> bool {
        self.missed.iter().any(|(other, attempts)| *other == node && *attempts > 2)
    }
}

/// A node in the list of members.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Member {
    /// Its id.
    pub node: u64,
    /// The address at which the other nodes reach it.
    pub address: String,
    /// Whether it counts for a majority. A learner only has a copy of the data.
    pub is_voter: bool,
}

layout! { Envelope { cluster, node, request } }
layout! { Request, NEWER_REQUEST:
    0 Append { vote, previous, entries, committed }
    1 Vote { vote, last, is_transfer, is_pre_vote }
    2 Transfer { vote, to, last }
    3 Rows { snapshot, page, rows }
    4 Install { snapshot, pages, vote, head }
    5 Commit { from, proposals }
    6 ReadIndex { from }
    7 Status {}
    8 Command { command }
    9 Piece { piece }
    10 Clock {}
}
layout! { Reply, "a reply of a newer release":
    0 Done {}
    1 Refused { reason }
    2 Conflict {}
    3 Vote { vote, last, is_granted }
    4 Verdicts { verdicts }
    5 Status { status }
    6 Clock { wall, cluster }
}
layout! { Verdict, "a verdict of a newer release":
    0 Accepted { committed } 1 Refused { error } 2 Retry {} 3 Uncertain {} 4 Forgotten {} 5 NoMajority {}
}
layout! { Command, "a command of a newer release":
    0 Join { node, address } 1 Remove { node } 2 Promote {} 3 HandOver {}
}
layout! { Piece { id, total, offset, bytes } }
layout! { Proposal { transaction, after } }
layout! { SnapshotHead { applied, last, ids } }
layout! { Member { node, address, is_voter } }
layout! { NodeStatus { cluster, node, leader, term, last_entry, revision, time, sync_us, free_bytes, is_full, members, version, health } }

impl Wire for Health {
    fn put(&self, out: &mut Vec<u8>) {
        self.knows_links.put(out);
        self.missed.put(out);
        self.linked.put(out);
        self.stall_ms.put(out);
    }

    fn take(frame: &mut Reader<'_>) -> Result<Self, Malformed> {
        if frame.0.is_empty() {
            return Ok(Self::default());
        }
        Ok(Self {
            knows_links: frame.take()?,
            missed: frame.take()?,
            linked: frame.take()?,
            stall_ms: frame.take()?,
        })
    }
}
