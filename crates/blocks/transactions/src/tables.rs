//! The key space tables of this crate. It owns the table numbers `0x0d00` to `0x0dff`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0d00` | app, id | [`Transaction`]; it expires a day after all participants know the decision |
//! | `0x0d01` | app, time, id | [`Timer`]: when another process takes over a transaction that is not settled |
//! | `0x0d02` | app | [`Identity`]: tells the app's branches from those of an app of the same name with another store |

use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::Table;

pub(crate) const TRANSACTIONS: Table<(StorageName, String), Transaction> = Table::new(0x0d00);
pub(crate) const TIMERS: Table<(StorageName, u64, String), Timer> = Table::new(0x0d01);
pub(crate) const IDENTITIES: Table<(StorageName,), Identity> = Table::new(0x0d02);

/// The record of a transaction. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Transaction {
    /// The id, which can be used again once the record has expired.
    #[prost(string, tag = "1")]
    pub id: String,
    /// What the names of its branches begin with. No other transaction has had it.
    #[prost(string, tag = "2")]
    pub name: String,
    /// A hash of the request.
    #[prost(bytes = "bytes", tag = "3")]
    pub fingerprint: Bytes,
    /// The participants, in the order in which they are prepared.
    #[prost(message, repeated, tag = "4")]
    pub parties: Vec<Party>,
    /// What was decided.
    #[prost(enumeration = "Decision", tag = "5")]
    pub decision: i32,
    /// Why it was aborted.
    #[prost(string, tag = "6")]
    pub reason: String,
    /// When it began.
    #[prost(uint64, tag = "7")]
    pub began_ms: u64,
    /// How long each phase may take.
    #[prost(uint64, tag = "8")]
    pub timeout_ms: u64,
    /// The time of its timer; 0 once it is settled.
    #[prost(uint64, tag = "9")]
    pub due_ms: u64,
    /// The `traceparent` of its request.
    #[prost(string, tag = "10")]
    pub trace: String,
    /// Whether an operator has given up participants that were in doubt. The record then does not expire.
    #[prost(bool, tag = "11")]
    pub is_forgotten: bool,
}

/// The outcome of a transaction.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Decision {
    /// Its participants are being prepared.
    Undecided = 0,
    /// All of them commit.
    Commit = 1,
    /// None of them does.
    Abort = 2,
}

/// A participant of a transaction.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Party {
    /// The id of an app, or the name of a binding.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The path below which an app has the three routes; `None` for a binding.
    #[prost(string, optional, tag = "2")]
    pub path: Option<String>,
    /// Whether it holds nothing any more.
    #[prost(bool, tag = "3")]
    pub is_settled: bool,
    /// What it has answered to `prepare`, by which it can tell later whether it has committed.
    #[prost(string, tag = "4")]
    pub token: String,
    /// Why it could not be told the decision.
    #[prost(string, tag = "5")]
    pub error: String,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Timer {}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Identity {
    /// What the names of all the app's transactions begin with.
    #[prost(string, tag = "1")]
    pub(crate) prefix: String,
    /// The time of the backup that the store was restored from, until an operator lets transactions without a record abort.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) lost_after_ms: Option<u64>,
}

impl Transaction {
    /// The name under which the participant `index` is prepared.
    #[must_use]
    pub fn branch(&self, index: usize) -> String {
        format!("{}:{index}:{}", self.name, self.id)
    }

    /// The name and the id of the transaction of a branch.
    pub(crate) fn of_branch(branch: &str) -> Option<(&str, &str)> {
        let (at, _) = branch.match_indices(':').nth(2)?;
        Some((&branch[..at], branch[at + 1..].split_once(':')?.1))
    }
}
