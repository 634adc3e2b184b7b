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
    /// The maximum number of runs; 0 for no limit.
    #[prost(uint32, tag = "2")]
    pub repeats: u32,
    /// The number of runs so far.
    #[prost(uint32, tag = "3")]
    pub called: u32,
    /// When the job expires; 0 for never.
    #[prost(uint64, tag = "4")]
    pub ends_ms: u64,
    /// When it is due next.
    #[prost(uint64, tag = "5")]
    pub next_ms: u64,
    /// The type of the payload, as the client that added the job named it.
    #[prost(string, tag = "6")]
    pub data_type: String,
    /// The payload that the app receives.
    #[prost(bytes = "vec", tag = "7")]
    pub data: Vec<u8>,
    /// How failed calls are retried.
    #[prost(message, optional, tag = "8")]
    pub failure_policy: Option<FailurePolicy>,
    /// Which missed runs are caught up on.
    #[prost(enumeration = "Missed", tag = "9")]
    pub missed: i32,
}

/// How failed calls are retried.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct FailurePolicy {
    /// The maximum number of retries; `None` for no limit.
    #[prost(uint32, optional, tag = "1")]
    pub retries: Option<u32>,
    /// The delay before each retry, in milliseconds.
    #[prost(uint64, tag = "2")]
    pub pause_ms: u64,
}

/// Which missed runs are caught up on after no process of the app was running.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Missed {
    /// One call for all missed runs.
    Once = 0,
    /// One call for each missed run.
    All = 1,
    /// Missed runs are skipped.
    None = 2,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Due {}
