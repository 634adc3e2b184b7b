//! The key space tables of this crate. It owns the table numbers `0x0f00` to `0x0fff`. Each key begins with the name of the store.
//!
//! | number | rest of the key | value |
//! |---|---|---|
//! | `0x0f00` | | [`Identity`] |
//! | `0x0f01` | | nothing: its revision is that of the last write with this identity |
//! | `0x0f02` | | [`State`] |
//! | `0x0f03` | kind, key, member, site id | [`Stored`]: a version; it expires with its value |
//! | `0x0f04` | the same | the versions of another site, during a copy |
//! | `0x0f05` | stamp | [`Entry`]: the log |
//! | `0x0f06` | | [`Floor`]: what is trimmed from the log |
//! | `0x0f07` | name of a peer | [`Acknowledged`] |
//! | `0x0f08` | name of a peer | [`Heard`] |
//! | `0x0f09` | stamp | [`Conflict`]; expires |
//! | `0x0f0a` | key prefix of an app | [`Position`]: the last conflict that was announced |

use crate::{Row, Vector, vector::Origin};
use bytes::Bytes;
use outrigger_keyspace::{Stamp, Table};
use std::collections::BTreeMap;

pub(crate) type Versions = Table<(String, u8, String, String, u64), Stored>;

pub(crate) const IDENTITY: Table<(String,), Identity> = Table::new(0x0f00);
pub(crate) const LAST_WRITE: Table<(String,), Nothing> = Table::new(0x0f01);
pub(crate) const STATE: Table<(String,), State> = Table::new(0x0f02);
pub(crate) const VERSIONS: Versions = Table::new(0x0f03);
pub(crate) const STAGED: Versions = Table::new(0x0f04);
pub(crate) const LOG: Table<(String, Stamp), Entry> = Table::new(0x0f05);
pub(crate) const FLOOR: Table<(String,), Floor> = Table::new(0x0f06);
pub(crate) const ACKNOWLEDGED: Table<(String, String), Acknowledged> = Table::new(0x0f07);
pub(crate) const HEARD: Table<(String, String), Heard> = Table::new(0x0f08);
pub(crate) const CONFLICTS: Table<(String, Stamp), Conflict> = Table::new(0x0f09);
pub(crate) const ANNOUNCED: Table<(String, String), Position> = Table::new(0x0f0a);

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Nothing {}

/// The id in the dots of this site. It is replaced when revisions jump, since commits may have been lost.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Identity {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
}

/// What the site has from others.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct State {
    #[prost(message, required, tag = "1")]
    pub(crate) applied: Vector,
    /// How far the log of each peer is applied.
    #[prost(btree_map = "string, message", tag = "2")]
    pub(crate) positions: BTreeMap<String, Position>,
    #[prost(message, optional, tag = "3")]
    pub(crate) copy: Option<Copying>,
    /// How many conflicts it has seen.
    #[prost(uint64, tag = "4")]
    pub(crate) conflicts: u64,
    /// Whether it may have lost commits, and has not caught up with a peer since. It may have lost its own demotion.
    #[prost(bool, tag = "5")]
    pub(crate) is_restored: bool,
    /// What each peer had when this site first met it. Until this site has that too, it is new.
    #[prost(btree_map = "string, message", tag = "6")]
    pub(crate) first_met: BTreeMap<String, Vector>,
    /// Writes that a later write of this site has seen. A client's context names only that one.
    #[prost(message, required, tag = "7")]
    pub(crate) implied: Vector,
    /// Whether it had no writes when it first met a peer that had some.
    #[prost(bool, tag = "8")]
    pub(crate) began_empty: bool,
    /// The peers that have writes which this site has lost, each with the id under which it has made them.
    #[prost(btree_map = "string, fixed64", tag = "9")]
    pub(crate) lost_writes: BTreeMap<String, u64>,
}

/// A copy of another site that is under way.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Copying {
    #[prost(string, tag = "1")]
    pub(crate) peer: String,
    /// Tells this attempt from others.
    #[prost(fixed64, tag = "2")]
    pub(crate) token: u64,
    /// When it last got on.
    #[prost(uint64, tag = "3")]
    pub(crate) at_ms: u64,
    /// What the staged versions are the state of, once they are complete. They are being merged from then on.
    #[prost(message, optional, tag = "4")]
    pub(crate) merging: Option<Floor>,
    /// The last row that is merged.
    #[prost(message, optional, tag = "5")]
    pub(crate) merged: Option<Row>,
}

/// A place in a log.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Position {
    /// The id of the site whose log it is.
    #[prost(fixed64, tag = "1")]
    pub(crate) site: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) revision: u64,
    #[prost(uint32, tag = "3")]
    pub(crate) index: u32,
    /// The hybrid stamp of the entry there, which shows whether the log is still the same.
    #[prost(fixed64, tag = "4")]
    pub(crate) check: u64,
}

impl Position {
    pub(crate) fn of(site: u64, at: Stamp, check: u64) -> Self {
        Self { site, revision: at.revision, index: at.index.into(), check }
    }

    pub(crate) fn stamp(self) -> Stamp {
        Stamp { revision: self.revision, index: u16::try_from(self.index).unwrap_or(u16::MAX) }
    }
}

/// A place in a log, and a vector that covers all entries up to it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Floor {
    #[prost(message, required, tag = "1")]
    pub(crate) position: Position,
    #[prost(message, required, tag = "2")]
    pub(crate) vector: Vector,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Content {
    #[prost(bytes = "bytes", tag = "1")]
    pub(crate) data: Bytes,
    #[prost(string, optional, tag = "2")]
    pub(crate) content_type: Option<String>,
    #[prost(uint64, optional, tag = "3")]
    pub(crate) expires_at_ms: Option<u64>,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Stored {
    #[prost(message, required, tag = "1")]
    pub(crate) origin: Origin,
    #[prost(message, required, tag = "2")]
    pub(crate) content: Content,
}

/// One transaction, or a jump.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Entry {
    #[prost(message, required, tag = "1")]
    pub(crate) origin: Origin,
    #[prost(message, repeated, tag = "2")]
    pub(crate) changes: Vec<Replacement>,
    /// The site has got these writes by a copy, so they are not in its log. Only who has them may read on.
    #[prost(message, optional, tag = "3")]
    pub(crate) jump: Option<Vector>,
    /// When it came into this log.
    #[prost(uint64, tag = "4")]
    pub(crate) at_ms: u64,
}

impl Entry {
    pub(crate) fn is_within(&self, vector: &Vector) -> bool {
        self.jump
            .as_ref()
            .map_or_else(|| vector.covers(&self.origin), |jump| jump.is_within(vector))
    }
}

/// What a write does to one row. It also replaces the earlier version of its own site.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Replacement {
    #[prost(message, required, tag = "1")]
    pub(crate) row: Row,
    /// The dots of the other sites' versions that it has seen.
    #[prost(message, required, tag = "2")]
    pub(crate) replaced: Vector,
    /// None for a delete.
    #[prost(message, optional, tag = "3")]
    pub(crate) content: Option<Content>,
}

/// What a peer has of this site's log.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Acknowledged {
    #[prost(message, required, tag = "1")]
    pub(crate) has: Floor,
    #[prost(uint64, tag = "2")]
    pub(crate) at_ms: u64,
}

/// The link by which this site follows a peer.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Heard {
    /// When it last worked.
    #[prost(uint64, tag = "1")]
    pub(crate) at_ms: u64,
    /// Why it has failed since.
    #[prost(string, tag = "2")]
    pub(crate) cause: String,
}

/// Writes of one row that did not see each other.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Conflict {
    #[prost(message, required, tag = "1")]
    pub(crate) row: Row,
    /// The latest first. Large values are left out.
    #[prost(message, repeated, tag = "2")]
    pub(crate) versions: Vec<Stored>,
    #[prost(uint64, tag = "3")]
    pub(crate) at_ms: u64,
}
