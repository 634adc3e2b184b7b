//! Commits for work that was accepted earlier, such as a saga's next event. No client is waiting who could be told to come back later, so
//! a quota treats them differently from new work that writes the same rows.
//!
//! The mark is a last write that deletes a key which never exists. It passes every protocol, and an engine may simply apply it.

use crate::{Transaction, Write};
use bytes::Bytes;

/// The key of the mark. No table has the number 0.
pub const MARK: &[u8] = b"\0\0accepted";

tokio::task_local! {
    static IS_ACCEPTED: ();
}

/// Marks the commits that `work` makes through a [`Space`](crate::Space) in its own task.
pub fn continuing<F: Future>(work: F) -> impl Future<Output = F::Output> {
    IS_ACCEPTED.scope((), work)
}

pub(crate) fn mark(transaction: &mut Transaction) {
    if IS_ACCEPTED.try_get().is_ok() && !transaction.writes.is_empty() {
        transaction.writes.push(Write::Delete { key: Bytes::from_static(MARK) });
    }
}
