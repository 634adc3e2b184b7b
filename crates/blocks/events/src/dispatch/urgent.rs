//! Finds urgent (high-priority) messages in the part of the log that the dispatcher has not read yet.
//!
//! The search runs only while the dispatcher has a backlog.

use super::{assignment::Assignment, reads::Reads};
use crate::{
    error::StoreError,
    ledger::Ledger,
    running::Running,
    tables::{TopicKeys, Urgent, stamp_of, stamped},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, KeyRange, Level, Record, Space, Stamp, Watch};
use outrigger_work::Limit;

/// Most messages, and most bytes, of one search; the last message may exceed the bytes.
const PAGE: Limit = Limit { rows: 64, bytes: 1024 * 1024 };

/// The urgent messages that one search found.
pub(super) struct UrgentPage {
    messages: Vec<(Stamp, Bytes)>,
    /// The stamp of the last index entry read.
    to: Stamp,
    more: bool,
}

pub(super) struct UrgentSearch {
    /// Signals new urgent messages.
    pub(super) watch: Watch,
    pub(super) searching: Running<Result<UrgentPage, StoreError>>,
    /// Whether all index entries signalled so far were read.
    is_caught_up: bool,
    /// The last one that was.
    searched_to: Stamp,
}

impl UrgentSearch {
    /// For a group that has settled all messages up to `floor`.
    pub(super) fn new(assignment: &Assignment, floor: Stamp) -> Self {
        Self {
            watch: assignment.space().watch(KeyRange::prefix(assignment.topic_keys.urgent.clone())),
            searching: None,
            is_caught_up: false,
            // Urgent index entries have the revisions of their messages.
            searched_to: Stamp { index: 0, ..floor },
        }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    pub(super) fn is_searching(&self) -> bool {
        self.searching.is_some()
    }

    pub(super) fn on_signal(&mut self) {
        self.is_caught_up = false;
    }

    /// Starts a search, unless one is running or the ledger has no room for its results.
    pub(super) fn start(&mut self, assignment: &Assignment, reads: &Reads, ledger: &Ledger) {
        let room = ledger.room_to_overtake();
        let is_busy = self.is_searching() || ledger.is_overtaking();
        if reads.is_backing_off() || is_busy || room == 0 {
            return;
        }
        // Set before the read, so that the watch signals messages published during it.
        self.is_caught_up = true;
        let space = assignment.space().clone();
        let keys = assignment.topic_keys.clone();
        let search = find(space, keys, self.searched_to, room.min(PAGE.rows), reads.seen());
        self.searching = Some(Box::pin(search));
    }

    pub(super) fn on_found(
        &mut self,
        assignment: &Assignment,
        reads: &mut Reads,
        ledger: &mut Ledger,
        result: Result<UrgentPage, StoreError>,
    ) {
        let now = assignment.now();
        match result {
            Ok(UrgentPage { messages, to, more }) => {
                self.searched_to = to;
                self.is_caught_up &= !more;
                for (stamp, value) in messages {
                    ledger.overtake(stamp, value, now);
                }
            }
            Err(error) => {
                tracing::warn!(topic = %assignment.topic, %error, "urgent messages could not be read");
                self.is_caught_up = false;
                reads.back_off(now);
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
    let mut urgent_page = UrgentPage { messages: Vec::new(), to: after, more: page.more };
    let mut bytes = 0;
    for entry in page.entries {
        if bytes > PAGE.bytes {
            urgent_page.more = true;
            break;
        }
        urgent_page.to = stamp_of(&entry.key)?;

        let Urgent { before } = Urgent::decode_record(entry.value.bytes)?;
        let index =
            u16::try_from(before).ok().and_then(|before| urgent_page.to.index.checked_sub(before));
        let Some(index) = index else { continue };
        let stamp = Stamp { index, ..urgent_page.to };
        // Skip messages that retention has deleted, and redriven dead letters, which have an empty value.
        let value = snapshot.get(&stamped(&keys.messages, stamp)).await?;
        if let Some(value) = value.filter(|value| !value.bytes.is_empty()) {
            bytes += value.bytes.len();
            urgent_page.messages.push((stamp, value.bytes));
        }
    }
    Ok(urgent_page)
}
