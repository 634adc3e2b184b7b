//! The key space tables and records of this crate. It owns the table numbers `0x0900` to `0x09ff`; a number is never reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0900` | step in seconds, start of the interval, app | [`Edges`]: the app's counts in that interval |
//! | `0x0901` | step in seconds, start of the interval | a counter: the bytes of that interval's rows |
//! | `0x0902` | name | [`StoredSlo`] |
//! | `0x0903` | name | [`AlertState`] of that SLO |
//! | `0x0904` | none | [`Lease`] of the process that sends alerts |
//! | `0x0905` | none | [`Erasure`]: the last one |
//!
//! Times are milliseconds since 1970.

use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Corrupt, Record, Table};
use outrigger_server::observation::EdgeKind;

pub(crate) const COUNTS: Table<(u64, u64, StorageName), Edges> = Table::new(0x0900);
pub(crate) const SIZES: Table<(u64, u64), Size> = Table::new(0x0901);
pub(crate) const SLOS: Table<(String,), StoredSlo> = Table::new(0x0902);
pub(crate) const ALERTS: Table<(String,), AlertState> = Table::new(0x0903);
pub(crate) const LEASE: Table<(), Lease> = Table::new(0x0904);
pub(crate) const ERASURE: Table<(), Erasure> = Table::new(0x0905);

/// The edges of one app.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Edges {
    #[prost(message, repeated, tag = "1")]
    pub(crate) edges: Vec<Edge>,
}

/// One kind of operation of an app on one target, with its counts.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Edge {
    #[prost(enumeration = "EdgeKind", tag = "1")]
    pub(crate) kind: i32,
    #[prost(string, tag = "2")]
    pub(crate) target: String,
    #[prost(string, tag = "3")]
    pub(crate) operation: String,
    #[prost(message, required, tag = "4")]
    pub(crate) counts: Counts,
    /// The key prefix of a state store, if other apps can have the same.
    #[prost(string, optional, tag = "5")]
    pub(crate) shared_prefix: Option<String>,
    /// Where the target is, if it is another system: the place of a state store's keys, or the endpoint or URL of a call.
    #[prost(string, optional, tag = "6")]
    pub(crate) location: Option<String>,
    /// Whether it has its name only for a failure, so that earlier successes may have been counted as `other`.
    #[prost(bool, tag = "7")]
    pub(crate) is_partial: bool,
    /// Whether a gateway has made these calls for its clients.
    #[prost(bool, tag = "8")]
    pub(crate) is_of_gateway: bool,
}

/// The counts of an edge. Each outcome has a histogram of latencies, whose bounds are in `counts.rs`.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Counts {
    #[prost(uint64, repeated, tag = "1")]
    pub(crate) ok: Vec<u64>,
    #[prost(uint64, repeated, tag = "2")]
    pub(crate) degraded: Vec<u64>,
    #[prost(uint64, repeated, tag = "3")]
    pub(crate) failed: Vec<u64>,
    /// The attempts at calls beyond the first.
    #[prost(uint64, tag = "4")]
    pub(crate) retries: u64,
    #[prost(uint64, tag = "5")]
    pub(crate) longest_us: u64,
    /// When counting began; 0 if nothing is counted.
    #[prost(uint64, tag = "6")]
    pub(crate) first_ms: u64,
    #[prost(message, optional, tag = "7")]
    pub(crate) last_failure: Option<Example>,
    /// The operations that continued no trace.
    #[prost(uint64, tag = "8")]
    pub(crate) untraced: u64,
    /// The calls without a timeout.
    #[prost(uint64, tag = "9")]
    pub(crate) untimed: u64,
    /// The calls that were resent although that is not safe, and the last of them.
    #[prost(uint64, tag = "10")]
    pub(crate) resent: u64,
    #[prost(message, optional, tag = "11")]
    pub(crate) last_resent: Option<Example>,
    /// The failures after the last operation that did not fail.
    #[prost(uint64, tag = "12")]
    pub(crate) failed_in_a_row: u64,
    /// When the first of those happened.
    #[prost(uint64, tag = "13")]
    pub(crate) failing_since_ms: u64,
    /// The last call that got a substitute, other than by a feature flag.
    #[prost(message, optional, tag = "14")]
    pub(crate) last_degraded: Option<Example>,
    /// The calls to an id without a namespace that found no app.
    #[prost(uint64, tag = "15")]
    pub(crate) unresolved: u64,
    /// The shortest latency; 0 if that is not known.
    #[prost(uint64, tag = "16")]
    pub(crate) shortest_us: u64,
}

/// One operation that stands for others.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Example {
    #[prost(uint64, tag = "1")]
    pub(crate) time_ms: u64,
    #[prost(string, tag = "2")]
    pub(crate) cause: String,
    /// Empty if it had no trace.
    #[prost(string, tag = "3")]
    pub(crate) trace_id: String,
}

/// A counter of the key space, to which commits add.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size(pub(crate) i64);

impl Record for Size {
    fn encode_record(&self) -> Bytes {
        Bytes::copy_from_slice(&self.0.to_le_bytes())
    }

    fn decode_record(bytes: Bytes) -> Result<Self, Corrupt> {
        let bytes = bytes[..].try_into().map_err(|_| Corrupt("not a counter"))?;
        Ok(Self(i64::from_le_bytes(bytes)))
    }
}

/// An SLO that has been checked.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct StoredSlo {
    /// Its `spec`, as JSON.
    #[prost(string, tag = "1")]
    pub(crate) spec: String,
}

/// The last alert of an SLO, and what its webhook has yet to be told.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct AlertState {
    /// `page` or `ticket`; empty without an alert.
    #[prost(string, tag = "1")]
    pub(crate) severity: String,
    #[prost(uint64, tag = "2")]
    pub(crate) since_ms: u64,
    /// The JSON bodies that are still to be posted, the oldest first.
    #[prost(string, repeated, tag = "3")]
    pub(crate) unsent: Vec<String>,
    /// Why the last post failed.
    #[prost(message, optional, tag = "4")]
    pub(crate) webhook_failure: Option<Example>,
    /// Whether the webhook has changed during the alert, so that the new one is still to be told.
    #[prost(bool, tag = "5")]
    pub(crate) has_new_webhook: bool,
    /// The app that the last message has named. The SLO may watch another one when its alert ends.
    #[prost(string, tag = "6")]
    pub(crate) app: String,
}

/// Which process sends alerts, and until when.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Lease {
    #[prost(uint64, tag = "1")]
    pub(crate) holder: u64,
    #[prost(uint64, tag = "2")]
    pub(crate) until_ms: u64,
}

/// An erasure of the quotes in the counts.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Erasure {
    /// Edges that were first counted up to this time are stored without their quotes.
    #[prost(uint64, tag = "1")]
    pub(crate) time_ms: u64,
}
