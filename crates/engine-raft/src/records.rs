//! What a node writes to its log, and the same in openraft's types. A layout never changes: a new one gets a new tag, and a
//! node that meets an unknown tag stops.

use crate::runtime::WorldRuntime;
use bytes::Bytes;
use openraft::{
    EntryPayload, Membership,
    impls::leader_id_std::LeaderId,
    type_config::alias::{EntryOf, LogIdOf, SnapshotMetaOf, StoredMembershipOf, VoteOf},
};
use outrigger_keyspace::{
    sequencer::Plan,
    wire::{Malformed, Reader, Wire, layout},
};
use std::{collections::BTreeMap, fmt, io};

openraft::declare_raft_types!(
    pub(crate) Types:
        D = Batch,
        R = (),
        Node = String,
        LeaderId = LeaderId<u64, u64>,
        AsyncRuntime = WorldRuntime,
);

pub(crate) enum Record {
    /// The state of a checkpoint, which names this record's position. The entries after `applied` follow it once more.
    Base {
        cluster: u64,
        vote: Option<Vote>,
        applied: Applied,
    },
    Entry {
        entry: Entry,
    },
    Vote {
        vote: Vote,
    },
    /// The entries from this index on are void. Nothing is overwritten.
    Truncate {
        from: u64,
    },
    /// Everything up to this entry is committed.
    Committed {
        id: EntryId,
    },
}

/// The last entry that is applied, and the members as of then.
#[derive(Clone, Default)]
pub(crate) struct Applied {
    pub(crate) id: Option<EntryId>,
    pub(crate) members_id: Option<EntryId>,
    pub(crate) members: Members,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct EntryId {
    pub(crate) term: u64,
    pub(crate) index: u64,
}

#[derive(Clone)]
pub(crate) struct Entry {
    pub(crate) id: EntryId,
    pub(crate) payload: Payload,
}

#[derive(Clone)]
pub(crate) enum Payload {
    Blank,
    Batch { batch: Batch },
    Members { members: Members },
}

/// Decisions of a leader.
#[derive(Clone)]
pub(crate) struct Batch {
    /// The revision that they were decided on.
    pub(crate) after: u64,
    /// A list of [`Plan`]s.
    pub(crate) plans: Bytes,
}

#[derive(Clone, Default)]
pub(crate) struct Members {
    /// One set of voters, or two during a change.
    pub(crate) voters: Vec<Vec<u64>>,
    /// Voters and learners.
    pub(crate) addresses: Vec<(u64, String)>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Vote {
    pub(crate) term: u64,
    pub(crate) node: u64,
    pub(crate) is_elected: bool,
}

layout! { Record, "a record of a newer release":
    0 Base { cluster, vote, applied }
    1 Entry { entry }
    2 Vote { vote }
    3 Truncate { from }
    4 Committed { id }
}
layout! { Payload, "an entry of a newer release": 0 Blank {} 1 Batch { batch } 2 Members { members } }
layout! { Applied { id, members_id, members } }
layout! { EntryId { term, index } }
layout! { Entry { id, payload } }
layout! { Batch { after, plans } }
layout! { Members { voters, addresses } }
layout! { Vote { term, node, is_elected } }

pub(crate) fn encode(value: &impl Wire) -> Vec<u8> {
    let mut bytes = Vec::with_capacity(256);
    value.put(&mut bytes);
    bytes
}

pub(crate) fn decode<T: Wire>(bytes: &[u8]) -> io::Result<T> {
    Reader(bytes).take().map_err(io::Error::other)
}

impl Entry {
    pub(crate) fn batch(&self) -> Option<&Batch> {
        if let Payload::Batch { batch } = &self.payload { Some(batch) } else { None }
    }

    /// Approximate size in memory.
    pub(crate) fn bytes(&self) -> usize {
        128 + self.batch().map_or(0, |batch| batch.plans.len())
    }
}

impl Batch {
    pub(crate) fn decode(&self) -> io::Result<Vec<Plan>> {
        decode(&self.plans)
    }
}

impl fmt::Display for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{} bytes after revision {}", self.plans.len(), self.after)
    }
}

impl fmt::Debug for Batch {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Never print users' data.
        fmt::Display::fmt(self, f)
    }
}

impl From<LogIdOf<Types>> for EntryId {
    fn from(id: LogIdOf<Types>) -> Self {
        Self { term: id.leader_id.term, index: id.index }
    }
}

impl From<EntryId> for LogIdOf<Types> {
    fn from(id: EntryId) -> Self {
        Self::new(id.term.into(), id.index)
    }
}

impl From<VoteOf<Types>> for Vote {
    fn from(vote: VoteOf<Types>) -> Self {
        Self {
            term: vote.leader_id.term,
            node: vote.leader_id.voted_for,
            is_elected: vote.committed,
        }
    }
}

impl From<Vote> for VoteOf<Types> {
    fn from(vote: Vote) -> Self {
        Self {
            leader_id: LeaderId { term: vote.term, voted_for: vote.node },
            committed: vote.is_elected,
        }
    }
}

impl From<&Membership<u64, String>> for Members {
    fn from(members: &Membership<u64, String>) -> Self {
        let sets = members.get_joint_config().iter();
        Self {
            voters: sets.map(|voters| voters.iter().copied().collect()).collect(),
            addresses: members.nodes().map(|(id, address)| (*id, address.clone())).collect(),
        }
    }
}

impl From<Members> for Membership<u64, String> {
    fn from(Members { voters, addresses }: Members) -> Self {
        let voters = voters.into_iter().map(|set| set.into_iter().collect()).collect();
        // A node that has not received anything yet knows no members.
        Self::new(voters, BTreeMap::from_iter(addresses)).unwrap_or_default()
    }
}

impl From<EntryOf<Types>> for Entry {
    fn from(entry: EntryOf<Types>) -> Self {
        let payload = match entry.payload {
            EntryPayload::Blank => Payload::Blank,
            EntryPayload::Normal(batch) => Payload::Batch { batch },
            EntryPayload::Membership(members) => Payload::Members { members: (&members).into() },
        };
        Self { id: entry.log_id.into(), payload }
    }
}

impl From<Entry> for EntryOf<Types> {
    fn from(entry: Entry) -> Self {
        let payload = match entry.payload {
            Payload::Blank => EntryPayload::Blank,
            Payload::Batch { batch } => EntryPayload::Normal(batch),
            Payload::Members { members } => EntryPayload::Membership(members.into()),
        };
        Self { log_id: entry.id.into(), payload }
    }
}

impl From<Applied> for SnapshotMetaOf<Types> {
    fn from(Applied { id, members_id, members }: Applied) -> Self {
        let last_membership =
            StoredMembershipOf::<Types>::new(members_id.map(Into::into), members.into());
        Self { last_log_id: id.map(Into::into), last_membership }
    }
}
