//! Finds urgent (high-priority) messages in the part of the log that the dispatcher has not read yet.
//!
//! Where the log was read to its end there is nothing to find, and nothing is done.

use super::{Dispatcher, READ_PAUSE};
use crate::{
    error::StoreError,
    tables::{TopicKeys, Urgent, stamp_of, stamped},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, Level, Record, Space, Stamp};

/// Most messages looked up at once, and most bytes of them, the last one aside.
const PAGE: (usize, usize) = (64, 1024 * 1024);

/// Urgent messages, wherever they are in the log.
pub(super) struct Found {
    messages: Vec<(Stamp, Bytes)>,
    /// What tells of the last one.
    to: Stamp,
    more: bool,
}

impl Dispatcher {
    pub(super) fn start_search(&mut self) {
        let room = self.ledger.room_to_overtake();

        let may = self.consumers.any_active()
            && !self.is_blocked()
            && self.room_again.is_none()
            && self.read_again.is_none();
        let is_busy = self.searching.is_some() || self.ledger.is_overtaking();
        if !may || is_busy || room == 0 {
            return;
        }
        // Before the read, so that what is published during it is told by the watch and read again.
        self.searched = true;
        let (space, keys) = (self.start.shared.space.clone(), self.topic_keys.clone());
        let found = find(space, keys, self.searched_to, room.min(PAGE.0), self.seen);
        self.searching = Some(Box::pin(found));
    }

    pub(super) fn on_found(&mut self, found: Result<Found, StoreError>) {
        let now = self.now();
        match found {
            Ok(Found { messages, to, more }) => {
                self.searched_to = to;
                self.searched &= !more;
                for (stamp, value) in messages {
                    self.ledger.overtake(stamp, value, now);
                }
            }
            Err(error) => {
                tracing::warn!(topic = %self.start.topic, %error, "urgent messages could not be read");
                self.searched = false;
                self.read_again = Some(now.plus(READ_PAUSE));
            }
        }
    }
}

async fn find(
    space: Space,
    keys: TopicKeys,
    after: Stamp,
    limit: usize,
    revision: u64,
) -> Result<Found, StoreError> {
    let snapshot = space.snapshot(Level::AtLeast(revision)).await?;
    let page = snapshot.scan(&keys.urgent_after(after), limit, Direction::Forward).await?;
    let mut found = Found { messages: Vec::new(), to: after, more: page.more };
    let mut bytes = 0;
    for entry in page.entries {
        if bytes > PAGE.1 {
            found.more = true;
            break;
        }
        found.to = stamp_of(&entry.key)?;
        let Urgent { before } = Urgent::decode_record(entry.value.bytes)?;
        let index =
            u16::try_from(before).ok().and_then(|before| found.to.index.checked_sub(before));
        let Some(index) = index else { continue };
        let stamp = Stamp { index, ..found.to };
        // One that every group has handled is gone, and a dead letter that went back has no value.
        let value = snapshot.get(&stamped(&keys.messages, stamp)).await?;
        if let Some(value) = value.filter(|value| !value.bytes.is_empty()) {
            bytes += value.bytes.len();
            found.messages.push((stamp, value.bytes));
        }
    }
    Ok(found)
}
