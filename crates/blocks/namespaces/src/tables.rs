//! The tables of this crate, all but the last two in the common range. It owns the table numbers `0x1400` to `0x14ff`, and all keys that begin with `0xfe`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x1400` | name | [`Namespace`]; one that was never created has a row only for its grants |
//! | `0x1401` | | the number of the last range that was given out |
//! | `0x1402` | range | [`Usage`] |
//! | `0x1403` | | nothing: `outrigger compact` asks to erase what was deleted before this row was written |
//! | `0x1404` | address of a node | [`ErasureReport`] |
//! | `0x1405` | `PUBSUB/TOPIC` | counter, in the range that receives a granted topic: the events that were not copied |
//! | `0x1406` | | nothing, in each range: `outrigger compact` has erased the [quotes](crate::quotes) there |

use bytes::Bytes;
use outrigger_events::TopicLog;
use outrigger_keyspace::{KeyRange, KeyTuple, Level, Record, Space, StoreFault, Table, Value};

pub(crate) const NAMESPACES: Table<(String,), Namespace> = Table::new(0x1400);
pub(crate) const LAST_RANGE: Table<(), u32> = Table::new(0x1401);
pub(crate) const USAGE: Table<(u32,), Usage> = Table::new(0x1402);
pub(crate) const ERASURE_REQUEST: Table<(), ()> = Table::new(0x1403);
pub(crate) const ERASURE_REPORTS: Table<(String,), ErasureReport> = Table::new(0x1404);
pub(crate) const MISSED: Table<(String,), ()> = Table::new(0x1405);
pub(crate) const QUOTES_ERASED: Table<(), ()> = Table::new(0x1406);

/// The number that stands for the common range. Other numbers are never used twice, which fences the runtimes of a deleted range.
pub const COMMON: u32 = 0;
/// The first byte of the keys of all other ranges. The number of the range follows.
const ISOLATED: u8 = 0xfe;
/// The length of both.
pub(crate) const PREFIX_BYTES: usize = 5;

/// What the keys of `range` begin with.
#[must_use]
pub fn prefix_of(range: u32) -> Bytes {
    if range == COMMON {
        return Bytes::new();
    }
    [&[ISOLATED][..], &range.to_be_bytes()].concat().into()
}

/// The range of `key`, and the key within it.
pub(crate) fn split_key(key: &[u8]) -> (u32, &[u8]) {
    match key.split_first_chunk::<PREFIX_BYTES>() {
        Some(([ISOLATED, number @ ..], rest)) => (u32::from_be_bytes(*number), rest),
        _ => (COMMON, key),
    }
}

/// The keys of `range` in the whole store.
pub(crate) fn keys_of(range: u32) -> KeyRange {
    if range == COMMON {
        KeyRange::new(Bytes::new(), vec![ISOLATED])
    } else {
        KeyRange::prefix(prefix_of(range))
    }
}

pub(crate) async fn read<K: KeyTuple, V: Record + Default>(
    store: &Space,
    table: &Table<K, V>,
    key: K,
) -> Result<V, StoreFault> {
    let key = table.key(&key);
    let found = store.snapshot(Level::Linearizable).await?.get(&key).await?;
    Ok(found.map(|value| table.decode(value.bytes)).transpose()?.unwrap_or_default())
}

/// The sum in the row of a counter, or 0 without a row.
pub(crate) fn count(counter: Option<Value>) -> i64 {
    counter.and_then(|value| value.bytes.first_chunk().copied()).map_or(0, i64::from_le_bytes)
}

/// A namespace.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Namespace {
    /// Its range.
    #[prost(uint32, tag = "1")]
    pub range: u32,
    /// The range that a creation or a restore is filling, and that then replaces `range`.
    #[prost(uint32, optional, tag = "2")]
    pub next_range: Option<u32>,
    /// Whether it was deleted. Its runtimes are refused then, or they would silently go on in the common range.
    #[prost(bool, tag = "3")]
    pub is_deleted: bool,
    /// Whether its apps may have run before it was created.
    #[prost(bool, tag = "4")]
    pub was_in_use: bool,
    /// The most bytes of keys and values.
    #[prost(uint64, optional, tag = "5")]
    pub bytes_max: Option<u64>,
    /// The most commits per second through one node.
    #[prost(uint32, optional, tag = "6")]
    pub commit_rate_max: Option<u32>,
    /// The grants that it has made or received. Both sides have a copy, since a bound host reads only its own row.
    #[prost(message, repeated, tag = "7")]
    pub grants: Vec<Grant>,
    /// What was moved into its range and still has to be deleted from the common one.
    #[prost(message, optional, tag = "8")]
    pub originals: Option<Originals>,
}

/// Where a namespace is in its life.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Phase {
    /// It was never created.
    Shared,
    /// Its data is being copied.
    Creating,
    /// It has its range.
    Isolated,
    /// It was deleted.
    Deleted,
}

impl Namespace {
    /// Whether its apps have left the common range for good.
    pub(crate) fn has_left_common_range(&self) -> bool {
        matches!(self.phase(), Phase::Isolated | Phase::Deleted)
    }

    /// Where it is in its life.
    #[must_use]
    pub fn phase(&self) -> Phase {
        if self.range != COMMON {
            Phase::Isolated
        } else if self.is_deleted {
            Phase::Deleted
        } else if self.next_range.is_some() {
            Phase::Creating
        } else {
            Phase::Shared
        }
    }
}

/// The rows that a move has copied.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Originals {
    /// The revision of the copy. Later rows are those of other namespaces.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The names of their datasets, or of their consumer groups.
    #[prost(string, repeated, tag = "2")]
    pub datasets: Vec<String>,
}

/// Something that crosses the border between two namespaces.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Grant {
    /// The namespace that has it.
    #[prost(string, tag = "1")]
    pub from: String,
    /// The namespace that gets it.
    #[prost(string, tag = "2")]
    pub to: String,
    /// The current range of `from`, which the catalog fills in.
    #[prost(uint32, tag = "3")]
    pub from_range: u32,
    /// What is granted; `None` for a kind of a later release.
    #[prost(oneof = "Granted", tags = "4, 5")]
    pub granted: Option<Granted>,
}

/// What is granted.
#[derive(Clone, PartialEq, Eq, prost::Oneof)]
pub enum Granted {
    /// Calls to the app with this id, or to [`EVERY_APP`].
    #[prost(string, tag = "4")]
    Calls(String),
    /// The events of `PUBSUB/TOPIC`.
    #[prost(string, tag = "5")]
    Topic(String),
}

/// Stands for all apps in [`Granted::Calls`].
pub const EVERY_APP: &str = "*";

impl Grant {
    /// The name and the log of the topic that it shares, if it is about one.
    pub(crate) fn topic(&self) -> Option<(&String, TopicLog)> {
        let Some(Granted::Topic(name)) = &self.granted else { return None };
        let (broker, topic) = name.split_once('/')?;
        Some((name, TopicLog::new(broker, topic)))
    }

    /// The topic that it shares, without the broker, if it is about one.
    pub(crate) fn bare_topic(&self) -> Option<&str> {
        let Some(Granted::Topic(name)) = &self.granted else { return None };
        Some(name.split_once('/')?.1)
    }

    /// The calls that it allows, if it is about calls.
    #[must_use]
    pub fn calls(&self) -> Option<outrigger_calls::CallGrant> {
        let Some(Granted::Calls(app_id)) = &self.granted else { return None };
        Some(outrigger_calls::CallGrant {
            callers: self.to.clone(),
            namespace: crate::pods::app_namespace(&self.from).to_owned(),
            app_id: (app_id != EVERY_APP).then(|| app_id.clone()),
        })
    }
}

/// What a range held when it was last measured.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Usage {
    /// When that was.
    #[prost(uint64, tag = "1")]
    pub measured_ms: u64,
    /// The bytes of all keys and values.
    #[prost(uint64, tag = "2")]
    pub bytes: u64,
    /// Its largest datasets, by size.
    #[prost(message, repeated, tag = "3")]
    pub datasets: Vec<DatasetUsage>,
}

/// The size of a dataset.
#[derive(
    Clone, PartialEq, Eq, prost::Message, serde::Serialize, serde::Deserialize, schemars::JsonSchema,
)]
#[serde(rename_all = "camelCase", default)]
pub struct DatasetUsage {
    /// What it is, such as `state`, `topic` or `workflows`.
    #[prost(string, tag = "1")]
    pub kind: String,
    /// Its name.
    #[prost(string, tag = "2")]
    pub name: String,
    /// The id of its app, or its key prefix; empty if several apps may use it.
    #[prost(string, tag = "3")]
    pub app: String,
    /// The bytes of its keys and values.
    #[prost(uint64, tag = "4")]
    pub bytes: u64,
    /// The number of its rows.
    #[prost(uint64, tag = "5")]
    pub rows: u64,
    /// The bytes of the rows that have no time to live.
    #[prost(uint64, tag = "6")]
    pub permanent_bytes: u64,
    /// The lowest value of `permanentBytes` since that last fell.
    #[prost(uint64, tag = "7")]
    pub grown_from_bytes: u64,
}

/// That a node has erased its files.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct ErasureReport {
    /// The request that it has served.
    #[prost(uint64, tag = "1")]
    pub revision: u64,
    /// The id of its files. A node that is replaced or restored has others.
    #[prost(uint64, tag = "2")]
    pub storage_id: u64,
    /// The addresses of all nodes.
    #[prost(string, repeated, tag = "3")]
    pub nodes: Vec<String>,
}
