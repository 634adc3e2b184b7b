//! Finds urgent (high-priority) messages in the part of the log that the dispatcher has not read yet.
//!
//! The search runs only while the dispatcher has a backlog.

use super::{Dispatcher, READ_PAUSE};
use crate::{
    error::StoreError,
    tables::{TopicKeys, Urgent, stamp_of, stamped},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, Level, Record, Space, Stamp};

/// Most messages, and most bytes, of one search; the last message may exceed the bytes.
const PAGE: (usize, usize) = (64, 1024 * 1024);

/// The urgent messages that one search found.
pub(super) struct UrgentPage {
    messages: Vec<(Stamp, Bytes)>,
    /// The stamp of the last index entry read.
    to: Stamp,
    more: bool,
}

impl Dispatcher {
    pub(super) fn start_search(&mut self) {
        let room = self.ledger.room_to_overtake();

        let may = self.machine.consumers.any_active()
            && !self.is_blocked()
            && self.full_until.is_none()
            && self.retry_read_at.is_none();
        let is_busy = self.searching.is_some() || self.ledger.is_overtaking();
        if !may || is_busy || room == 0 {
            return;
        }
        // Set before the read, so that the watch signals messages published during it.
        self.searched = true;
        let space = self.start.shared.space.clone();
        let keys = self.topic_keys.clone();
        let found = find(space, keys, self.searched_to, room.min(PAGE.0), self.seen);
        self.searching = Some(Box::pin(found));
    }

    pub(super) fn on_found(&mut self, found: Result<UrgentPage, StoreError>) {
        let now = self.now();
        match found {
            Ok(UrgentPage { messages, to, more }) => {
                self.searched_to = to;
                self.searched &= !more;
                for (stamp, value) in messages {
                    self.ledger.overtake(stamp, value, now);
                }
            }
            Err(error) => {
                tracing::warn!(topic = %self.start.topic, %error, "urgent messages could not be read");
                self.searched = false;
                self.retry_read_at = Some(now.plus(READ_PAUSE));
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
) -> Result<UrgentPage, StoreError> {
    let snapshot = space.snapshot(Level::AtLeast(revision)).await?;
    let page = snapshot.scan(&keys.urgent_after(after), limit, Direction::Forward).await?;
    let mut found = UrgentPage { messages: Vec::new(), to: after, more: page.more };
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
        // Skip messages that retention has deleted, and redriven dead letters, which have an empty value.
        let value = snapshot.get(&stamped(&keys.messages, stamp)).await?;
        if let Some(value) = value.filter(|value| !value.bytes.is_empty()) {
            bytes += value.bytes.len();
            found.messages.push((stamp, value.bytes));
        }
    }
    Ok(found)
}
