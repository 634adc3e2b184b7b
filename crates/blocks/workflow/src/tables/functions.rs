//! The rows that durable functions have besides those of all workflows.

use crate::{functions::messages::WorkflowQuery, names::EngineName};
use outrigger_keyspace::Table;

pub(crate) const MEMOS: Table<(EngineName, String, u32, String), Memo> = Table::new(0x0612);
pub(crate) const QUERIES: Table<(EngineName, String), ForwardedQuery> = Table::new(0x0613);

/// What an instance remembers outside its history, so that it is found without a replay and after the run has continued as new.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Memo {
    #[prost(string, optional, tag = "1")]
    pub(crate) json: Option<String>,
}

/// What a memo is about. The numbers are part of keys.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum MemoKind {
    /// The signal with this id has been accepted.
    Signal = 1,
    /// The update with this id has been accepted. Later the memo has its reply.
    Update = 2,
    /// The reply to the forwarded query with this id.
    Answer = 3,
    /// The progress that the step with this idempotency key has reported.
    Progress = 4,
}

/// A query for the owner of an instance.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct ForwardedQuery {
    #[prost(string, tag = "1")]
    pub(crate) instance: String,
    #[prost(message, required, tag = "2")]
    pub(crate) query: WorkflowQuery,
}
