//! The keys of an instance's [`Memo`]s, and how long each kind is kept.

use super::{
    functions::{MEMOS, Memo, MemoKind},
    keys::Keys,
};
use crate::{functions::reserved::Reply, time::MICROS_PER_MILLI};
use bytes::Bytes;
use outrigger_kernel::Wall;
use outrigger_keyspace::{Record as _, Write};
use std::time::Duration;

/// How long a memo is kept, as long as the id of a state transaction.
const KEPT: Duration = Duration::from_hours(7 * 24);
/// The same for the answer to a query, which nobody asks for twice.
const ANSWER_KEPT: Duration = Duration::from_secs(60);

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
