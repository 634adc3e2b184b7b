//! The rows that durable functions have besides those of all workflows.

use super::Keys;
use crate::{
    functions::{messages::WorkflowQuery, reserved::Reply},
    names::EngineName,
    time::MICROS_PER_MILLI,
};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Record as _, Table, Write};
use std::time::Duration;

pub(crate) const MEMOS: Table<(EngineName, String, u32, String), Memo> = Table::new(0x0612);
pub(crate) const QUERIES: Table<(EngineName, String), ForwardedQuery> = Table::new(0x0613);

/// How long a memo is kept, as long as the id of a state transaction.
const KEPT: Duration = Duration::from_hours(7 * 24);
/// The same for the answer to a query, which nobody asks for twice.
const ANSWER_KEPT: Duration = Duration::from_secs(60);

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
    /// The update with this id has been accepted. Later the memo has its [`Reply`].
    Update = 2,
    /// The [`Reply`] to the forwarded query with this id.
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

impl Keys {
    pub(crate) fn memo(&self, kind: MemoKind, id: &str) -> Bytes {
        MEMOS.key(&(self.engine.clone(), self.instance.clone(), kind as u32, id.to_owned()))
    }

    pub(crate) fn memo_write(
        &self,
        kind: MemoKind,
        id: &str,
        json: Option<String>,
        now_us: u64,
    ) -> Write {
        let kept = match kind {
            // It may wait for as long as its instance is paused.
            MemoKind::Update if json.is_none() => None,
            MemoKind::Answer => Some(ANSWER_KEPT),
            _ => Some(KEPT),
        };
        let expires_at = kept.map(|kept| Wall(now_us / MICROS_PER_MILLI).plus(kept));
        Write::Put { key: self.memo(kind, id), value: Memo { json }.encode_record(), expires_at }
    }

    /// The write that gives an update its reply.
    pub(crate) fn reply_write(&self, reply: &Reply, now_us: u64) -> Write {
        self.memo_write(MemoKind::Update, &reply.id, Some(reply.json()), now_us)
    }
}
