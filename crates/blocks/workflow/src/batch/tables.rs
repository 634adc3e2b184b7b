//! The stored rows of batches.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0640` | engine, batch | [`Progress`]: how far a batch is. It expires some time after the end |
//! | `0x0641` | engine, batch | [`Plan`]: what a batch does. It never changes, and exists until the batch ends |
//! | `0x0642` | engine, batch | the [`Plan::data`] of that plan. It has a row of its own, so that it can be encrypted |

use crate::{hub::Action, names::EngineName, tables::BATCH_DATA};
use outrigger_kernel::Wall;
use outrigger_keyspace::{Table, Tx};
use std::time::Duration;

pub(super) const PROGRESS: Table<(EngineName, String), Progress> = Table::new(0x0640);
pub(super) const PLANS: Table<(EngineName, String), Plan> = Table::new(0x0641);

/// How long a batch can be shown after its end.
const KEPT: Duration = Duration::from_secs(7 * 24 * 60 * 60);
/// How many errors a batch keeps, and how much of each.
const ERRORS_MAX: usize = 10;
const ERROR_BYTES_MAX: usize = 512;

/// What a batch does with each instance.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum Verb {
    /// One that a later release has added. It applies to no instance.
    Unknown = 0,
    Retry = 1,
    Suspend = 2,
    Resume = 3,
    Terminate = 4,
    Raise = 5,
    Purge = 6,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub(crate) enum State {
    Running = 0,
    /// It finishes its current page, and takes no other.
    Cancelling = 1,
    Cancelled = 2,
    Completed = 3,
}

/// What a batch does, and to which instances.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Plan {
    #[prost(enumeration = "Verb", tag = "1")]
    pub(crate) verb: i32,
    /// The filter as JSON, unless there are `ids`.
    #[prost(string, tag = "2")]
    pub(crate) filter: String,
    /// In ascending order, each once.
    #[prost(string, repeated, tag = "3")]
    pub(crate) ids: Vec<String>,
    /// Instances that were created after this time are left alone, and so are those that failed after it.
    #[prost(uint64, tag = "4")]
    pub(crate) as_of_us: u64,
    /// The name of the event to raise.
    #[prost(string, tag = "5")]
    pub(crate) event: String,
    /// The data of that event, or the result that a retry gives a step. It is stored in [`BATCH_DATA`].
    #[prost(string, optional, tag = "6")]
    pub(crate) data: Option<String>,
    /// Whether a suspension or resumption includes child workflows.
    #[prost(bool, tag = "7")]
    pub(crate) is_recursive: bool,
    /// Whether a purge terminates an instance that has not ended.
    #[prost(bool, tag = "8")]
    pub(crate) is_forced: bool,
    /// Instances per second; by default the batch finds its own pace.
    #[prost(double, optional, tag = "9")]
    pub(crate) rate: Option<f64>,
    /// The app that has asked for the batch, and to which the access policy is applied.
    #[prost(string, tag = "10")]
    pub(crate) client: String,
    /// The names of the extensions that may have instances. A process that has just started may not know that yet.
    #[prost(string, repeated, tag = "11")]
    pub(crate) extensions: Vec<String>,
    /// Who has asked for it, for the history of a retried instance.
    #[prost(string, tag = "12")]
    pub(crate) started_by: String,
    /// See [`Retry::from`](crate::Retry::from).
    #[prost(uint32, optional, tag = "13")]
    pub(crate) from: Option<u32>,
    /// See [`Retry::is_alone`](crate::Retry::is_alone).
    #[prost(bool, tag = "14")]
    pub(crate) is_alone: bool,
    /// See [`Retry::is_after_restore`](crate::Retry::is_after_restore).
    #[prost(bool, tag = "15")]
    pub(crate) is_after_restore: bool,
}

/// How far a batch is.
#[derive(Clone, PartialEq, prost::Message)]
pub(crate) struct Progress {
    #[prost(enumeration = "Verb", tag = "1")]
    pub(crate) verb: i32,
    #[prost(enumeration = "State", tag = "2")]
    pub(crate) state: i32,
    /// The selection, for people.
    #[prost(string, tag = "3")]
    pub(crate) selection: String,
    #[prost(string, tag = "4")]
    pub(crate) started_by: String,
    #[prost(uint64, tag = "5")]
    pub(crate) created_us: u64,
    #[prost(uint64, tag = "6")]
    pub(crate) ended_us: u64,
    /// How many instances were counted at the start, or have been found since if those are more.
    #[prost(uint64, tag = "7")]
    pub(crate) total: u64,
    /// Whether that count was cut short.
    #[prost(bool, tag = "8")]
    pub(crate) is_total_partial: bool,
    #[prost(uint64, tag = "9")]
    pub(crate) done: u64,
    #[prost(uint64, tag = "10")]
    pub(crate) skipped: u64,
    #[prost(uint64, tag = "11")]
    pub(crate) failed: u64,
    /// The first failures.
    #[prost(message, repeated, tag = "12")]
    pub(crate) errors: Vec<InstanceError>,
    /// Why the batch was cancelled, unless a client has asked for that.
    #[prost(string, tag = "13")]
    pub(crate) reason: String,
    /// The position after which the next page begins.
    #[prost(string, optional, tag = "14")]
    pub(crate) cursor: Option<String>,
    /// Whether no page follows.
    #[prost(bool, tag = "15")]
    pub(crate) is_exhausted: bool,
    /// The instances that have been taken, and are not counted yet.
    #[prost(message, repeated, tag = "16")]
    pub(crate) page: Vec<Target>,
}

/// An instance as it was when the batch took it.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Target {
    /// The name of the extension that has it; empty for a workflow in code.
    #[prost(string, tag = "1")]
    pub(crate) extension: String,
    #[prost(string, tag = "2")]
    pub(crate) id: String,
    /// Tells it from a later instance with its id.
    #[prost(string, tag = "3")]
    pub(crate) first_run: String,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct InstanceError {
    #[prost(string, tag = "1")]
    pub(crate) id: String,
    #[prost(string, tag = "2")]
    pub(crate) message: String,
}

/// What has become of one instance.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Outcome {
    Done,
    /// The action does not apply to it, or no longer.
    Skipped,
    Failed(String),
}

impl Progress {
    pub(crate) fn has_ended(&self) -> bool {
        matches!(self.state(), State::Cancelled | State::Completed)
    }

    fn counted(&self) -> u64 {
        self.done + self.skipped + self.failed
    }

    pub(super) fn count(&mut self, id: &str, outcome: Outcome) {
        match outcome {
            Outcome::Done => self.done += 1,
            Outcome::Skipped => self.skipped += 1,
            Outcome::Failed(mut message) => {
                self.failed += 1;
                if self.errors.len() < ERRORS_MAX {
                    message.truncate(message.floor_char_boundary(ERROR_BYTES_MAX));
                    self.errors.push(InstanceError { id: id.to_owned(), message });
                }
            }
        }
        self.total = self.total.max(self.counted());
    }

    /// Has the batch take no further page.
    pub(super) fn cancel(&mut self, reason: String) {
        self.set_state(State::Cancelling);
        self.reason = reason;
    }

    /// Ends the batch if it has no page in progress, and takes no other.
    pub(super) fn end_if_over(&mut self, now_us: u64) {
        if !self.page.is_empty() {
            return;
        }

        match self.state() {
            State::Running | State::Cancelling if self.is_exhausted => {
                // The rest matched at the start, but not when its turn came.
                self.skipped += self.total.saturating_sub(self.counted());
                self.is_total_partial = false;
                self.set_state(State::Completed);
            }
            State::Cancelling => self.set_state(State::Cancelled),
            State::Running | State::Cancelled | State::Completed => return,
        }
        self.ended_us = now_us;
        self.cursor = None;
    }

    /// Writes this row. The plan of a batch that has ended is deleted, and with it the filter, the ids and the event's data.
    pub(super) fn store(&self, tx: &Tx, key: &(EngineName, String)) {
        let ended = Wall(self.ended_us / 1_000);
        tx.put(&PROGRESS, key, self, self.has_ended().then(|| ended.plus(KEPT)));
        if self.has_ended() {
            tx.delete(&PLANS, key);
            tx.delete(&BATCH_DATA, key);
        }
    }
}

impl Verb {
    pub(crate) const ALL: [Self; 6] =
        [Self::Retry, Self::Suspend, Self::Resume, Self::Terminate, Self::Raise, Self::Purge];

    /// Its name in routes and commands.
    pub(crate) fn name(self) -> &'static str {
        match self {
            Self::Unknown => "unknown",
            Self::Retry => "retry",
            Self::Suspend => "suspend",
            Self::Resume => "resume",
            Self::Terminate => "terminate",
            Self::Raise => "raise",
            Self::Purge => "purge",
        }
    }

    /// What an access policy has to allow.
    pub(super) fn action(self) -> Action {
        match self {
            Self::Unknown => Action::Get,
            Self::Retry => Action::Rerun,
            Self::Suspend => Action::Pause,
            Self::Resume => Action::Resume,
            Self::Terminate => Action::Terminate,
            Self::Raise => Action::Raise,
            Self::Purge => Action::Purge,
        }
    }
}
