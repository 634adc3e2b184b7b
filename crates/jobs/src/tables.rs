//! The key space tables and records of this crate. It owns the table numbers `0x0700` to `0x07ff`; a number is never
//! reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0700` | app, job | [`Job`] |
//! | `0x0701` | app, time, job | [`Due`]: the job is due then |

use outrigger_keyspace::Table;

pub(crate) const JOBS: Table<(String, String), Job> = Table::new(0x0700);
pub(crate) const DUE: Table<(String, u64, String), Due> = Table::new(0x0701);

/// A stored job. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Job {
    /// The recurring schedule; empty for a job that runs once.
    #[prost(string, tag = "1")]
    pub schedule: String,
    /// How often it is called at most; 0 for no limit.
    #[prost(uint32, tag = "2")]
    pub repeats: u32,
    /// How often it was called.
    #[prost(uint32, tag = "3")]
    pub called: u32,
    /// When it ends; 0 for never.
    #[prost(uint64, tag = "4")]
    pub ends_ms: u64,
    /// When it is due next.
    #[prost(uint64, tag = "5")]
    pub next_ms: u64,
    /// What the app is given: the type of the data, as the one who added the job calls it.
    #[prost(string, tag = "6")]
    pub data_type: String,
    /// The data.
    #[prost(bytes = "vec", tag = "7")]
    pub data: Vec<u8>,
    /// What happens when the app fails.
    #[prost(message, optional, tag = "8")]
    pub failure_policy: Option<FailurePolicy>,
    /// What happens when no process was there.
    #[prost(enumeration = "Missed", tag = "9")]
    pub missed: i32,
}

/// How failed calls are retried.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FailurePolicy {
    /// How many more attempts there are; `None` for as many as it takes.
    #[prost(uint32, optional, tag = "1")]
    pub retries: Option<u32>,
    /// The pause before each, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub pause_ms: u64,
}

/// Which runs are caught up on that were missed while no process of the app was running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Missed {
    /// One call for all of them.
    Once = 0,
    /// Each.
    All = 1,
    /// None.
    None = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Due {}
