//! The stored counters of outcomes: one for each step of a roll-out, each side of the comparison and each result.

use crate::{Store, tables::OUTCOMES};
use outrigger_keyspace::{KeyRange, Write};

pub(super) fn key(store: &Store, name: &str, since: u64, treated: u8, success: u8) -> bytes::Bytes {
    OUTCOMES.key(&(store.name().to_owned(), name.to_owned(), since, treated, success))
}

/// Removes the counters of the flag's roll-outs that began before `started`.
pub(super) async fn remove_before(store: &Store, name: &str, started: u64) {
    let flag = (store.name().to_owned(), name.to_owned());
    let start = OUTCOMES.start_with(&flag);
    let end = OUTCOMES.start_with(&(flag.0, flag.1, started));
    let range = KeyRange::new(start, end);
    if let Err(error) = store.space().write(vec![Write::DeleteRange { range }]).await {
        // They are no longer read; they only take space.
        tracing::debug!(flag = name, %error, "old outcomes could not be deleted");
    }
}
