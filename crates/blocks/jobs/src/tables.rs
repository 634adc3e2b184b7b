//! The key space tables and records of this crate. It owns the table numbers `0x0700` to `0x07ff`; a number is never
//! reused.
//!
//! The *owner* of a job is the storage name of its app, or `APP/bindings/NAME` for the job of a binding.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0700` | owner, job | [`Job`] |
//! | `0x0701` | owner, time, job | [`Due`]: the job is due then; at the time [`RUNNING`], it is being called |
//! | `0x0702` | owner, job | [`LastCall`]: the job has ended with this failure; expires |
//! | `0x0703` | owner, job | [`Steering`]: only for a job that has a window, or that an operator has given an order |

use crate::timetable::Controls;
use outrigger_keyspace::Table;

pub(crate) const JOBS: Table<(String, String), Job> = Table::new(0x0700);
pub(crate) const DUE: Table<(String, u64, String), Due> = Table::new(0x0701);
pub(crate) const FAILED: Table<(String, String), LastCall> = Table::new(0x0702);
pub(crate) const STEERING: Table<(String, String), Steering> = Table::new(0x0703);

/// The time in [`DUE`] of a job that is being called. It never comes.
pub(crate) const RUNNING: u64 = u64::MAX;
/// The next time of a paused job. It never comes either.
pub(crate) const NEVER: u64 = RUNNING - 1;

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
    /// When it is due next, for a run or a retry. While it is being called, when that call was due.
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
    /// Whether the payload is JSON text without a type.
    #[prost(bool, tag = "10")]
    pub is_json: bool,
    /// Its times as the client wrote them, if they were kept.
    #[prost(message, optional, tag = "11")]
    pub written: Option<WrittenTimes>,
    /// The call that is in flight.
    #[prost(message, optional, tag = "12")]
    pub claim: Option<Claim>,
    /// The current run, if an attempt of it has failed or was interrupted.
    #[prost(message, optional, tag = "13")]
    pub run: Option<Run>,
    /// The result of the last call.
    #[prost(message, optional, tag = "14")]
    pub last: Option<LastCall>,
}

/// The times of a job as the client wrote them.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct WrittenTimes {
    /// The time of the first run.
    #[prost(string, optional, tag = "1")]
    pub due: Option<String>,
    /// The time at which the job expires.
    #[prost(string, optional, tag = "2")]
    pub ends: Option<String>,
}

/// A process's right to make one call. It is stored before the call, and ends with its result or with the session.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Claim {
    /// The session that the process keeps alive.
    #[prost(string, tag = "1")]
    pub session: String,
    /// A random number that tells it from the job's other claims.
    #[prost(fixed64, tag = "2")]
    pub id: u64,
    /// When it was made.
    #[prost(uint64, tag = "3")]
    pub since_ms: u64,
}

/// A run: the attempts for one time of the schedule.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub struct Run {
    /// When it was due.
    #[prost(uint64, tag = "1")]
    pub due_ms: u64,
    /// When its first attempt began.
    #[prost(uint64, tag = "2")]
    pub started_ms: u64,
    /// The number of attempts that have failed.
    #[prost(uint32, tag = "3")]
    pub failures: u32,
}

/// The result of a call.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct LastCall {
    /// When it ended.
    #[prost(uint64, tag = "1")]
    pub ended_ms: u64,
    /// Which attempt of its run it was, from 1; 0 if the app could not be called.
    #[prost(uint32, tag = "2")]
    pub attempt: u32,
    /// Why it failed; `None` if it succeeded.
    #[prost(string, optional, tag = "3")]
    pub failure: Option<String>,
    /// How many calls in a row have failed, over all runs; 0 after a success, and in records of 0.2.
    #[prost(uint32, tag = "4")]
    pub failed_in_a_row: u32,
    /// When the first of those ended.
    #[prost(uint64, tag = "5")]
    pub failing_since_ms: u64,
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

/// Which missed runs are caught up on after the app was unreachable or busy with an earlier run.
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

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Due {
    /// A copy of the job's claim.
    #[prost(message, optional, tag = "1")]
    pub(crate) claim: Option<Claim>,
}

/// What decides on the calls of a job besides its record; see [`crate::steering`].
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Steering {
    #[prost(message, required, tag = "1")]
    pub(crate) controls: Controls,
    /// For a job with [`Missed::All`]: how late a call may be.
    #[prost(uint64, optional, tag = "2")]
    pub(crate) window_ms: Option<u64>,
    /// The job's own position, while it is paused or makes an extra call.
    #[prost(message, optional, tag = "3")]
    pub(crate) parked: Option<Position>,
    /// The time that the extra call is for.
    #[prost(uint64, optional, tag = "4")]
    pub(crate) extra_ms: Option<u64>,
    /// The retry of an extra call, while it waits for the job's own time or for the end of a pause.
    #[prost(message, optional, tag = "5")]
    pub(crate) postponed: Option<Position>,
}

/// The fields of a [`Job`] that say what it does next.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Position {
    #[prost(uint64, tag = "1")]
    pub(crate) next_ms: u64,
    #[prost(message, optional, tag = "2")]
    pub(crate) run: Option<Run>,
}
