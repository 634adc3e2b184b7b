//! Reads the log ahead of the consumers, a page at a time, into the ledger.

use super::{assignment::Assignment, reads::Reads};
use crate::{
    delivery::Consumers,
    error::StoreError,
    ledger::Ledger,
    limits::WINDOW_MAX,
    log_scope,
    running::Running,
    tables::{Tally, key_of, stamp_of},
    volume::Volume,
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, KeyRange, Level, Record, Space, Stamp, Watch};

/// For a page of more messages, reading the mark of streams is cheaper than finding out that none has a key.
const SEARCHED_FOR_KEYS_MAX: usize = 16;

pub(super) struct ReadAhead {
    /// Signals new messages.
    pub(super) watch: Watch,
    pub(super) reading: Running<Result<Page, StoreError>>,
    /// Whether the log was read to its end since the last signal of `watch`.
    is_caught_up: bool,
    /// Whether reading is suspended because too many messages failed or wait for their key.
    is_overfull: bool,
    holds_streams: bool,
}

impl ReadAhead {
    pub(super) fn new(watch: Watch, holds_streams: bool) -> Self {
        Self { watch, reading: None, is_caught_up: false, is_overfull: false, holds_streams }
    }

    pub(super) fn is_caught_up(&self) -> bool {
        self.is_caught_up
    }

    pub(super) fn is_reading(&self) -> bool {
        self.reading.is_some()
    }

    pub(super) fn is_overfull(&self) -> bool {
        self.is_overfull
    }

    /// Whether the topic is known to hold streams. It is before the first of their messages is delivered.
    pub(super) fn holds_streams(&self) -> bool {
        self.holds_streams
    }

    pub(super) fn on_signal(&mut self) {
        self.is_caught_up = false;
    }

    /// Starts reading a page if the window is half empty.
    pub(super) fn fill_window(
        &mut self,
        assignment: &Assignment,
        reads: &Reads,
        ledger: &Ledger,
        consumers: &Consumers,
    ) {
        let settings = assignment.settings();
        let Volume { count: mut messages, bytes } = ledger.read_ahead();
        if !consumers.any_open() {
            // Reading past messages that wait for their key is useful only if a consumer has credit.
            messages += ledger.held();
        }

        let batch = consumers.largest_batch();
        let window = settings.window_messages.clamp(batch * 2, WINDOW_MAX);
        let wanted = self.reading.is_none()
            && !ledger.is_overtaking()
            && !self.is_caught_up
            && !reads.is_backing_off()
            && consumers.any_active()
            && messages <= (window / 2).max(batch)
            && bytes <= settings.window_bytes;
        if wanted && !self.has_too_many_waiting(assignment, ledger) {
            self.read(assignment, reads, ledger, window.saturating_sub(messages));
        }
    }

    /// Starts reading up to this many further `messages`.
    pub(super) fn read(
        &mut self,
        assignment: &Assignment,
        reads: &Reads,
        ledger: &Ledger,
        messages: usize,
    ) {
        // Set before the read, so that the watch signals messages published during it.
        self.is_caught_up = true;
        let unread = ledger.unread();
        let range = assignment.topic_keys.between(unread.after, unread.before);
        let space = assignment.space().clone();
        let held_room = assignment.held_max().saturating_sub(ledger.held());
        let room = messages.min(held_room).max(1);
        let mark = (!self.holds_streams).then(|| assignment.topic_keys.kept.clone());
        let tally = ledger.dropped_to.map(|_| assignment.topic_keys.tally.clone());
        self.reading = Some(Box::pin(read_page(space, range, room, reads.seen(), mark, tally)));
    }

    /// Whether so many messages failed or wait for their key that no new ones are read. Logs when that begins.
    fn has_too_many_waiting(&mut self, assignment: &Assignment, ledger: &Ledger) -> bool {
        let failed = ledger.parked();
        let max = assignment.settings().parked_max;
        let held = ledger.held();
        let held_max = assignment.held_max();

        // Hysteresis: resume at half the limit, or each finished message would cause a read.
        let too_many = if self.is_overfull { held > held_max / 2 } else { held >= held_max };
        let before = std::mem::replace(&mut self.is_overfull, failed >= max || too_many);
        if self.is_overfull && !before {
            let Assignment { topic, group, .. } = assignment;
            if too_many {
                tracing::debug!(target: log_scope::DISPATCH, %topic, %group, held, "new messages wait until those behind their keys are handled or spilled");
            } else {
                tracing::warn!(target: log_scope::DISPATCH, %topic, %group, failed, "new messages are held back: too many failed messages await a retry");
            }
        }
        self.is_overfull
    }

    pub(super) fn on_page(
        &mut self,
        assignment: &Assignment,
        reads: &mut Reads,
        ledger: &mut Ledger,
        page: Result<Page, StoreError>,
    ) {
        let now = assignment.now();
        match page {
            Ok(Page { messages, more, is_marked, published }) => {
                self.holds_streams |= is_marked;
                if ledger.read(messages, more, now) {
                    self.is_caught_up = false;
                } else if let Some(published) = published {
                    ledger.recount(published);
                }
            }
            Err(error) => {
                tracing::warn!(target: log_scope::DISPATCH, topic = %assignment.topic, %error, "messages could not be read");
                self.is_caught_up = false;
                reads.back_off(now);
            }
        }
    }
}

/// Messages that were read from the log.
pub(super) struct Page {
    messages: Vec<(Stamp, Bytes)>,
    more: bool,
    /// Whether the topic was found to hold streams.
    is_marked: bool,
    /// How many messages the topic has ever had, if that was asked for.
    published: Option<u64>,
}

/// Reads up to `limit` messages of `range`. If they may be of streams, it also looks for the topic's `mark`, which the first
/// append writes. At the end of the range it reads the topic's `tally`, if that is given.
async fn read_page(
    space: Space,
    range: KeyRange,
    limit: usize,
    revision: u64,
    mark: Option<Bytes>,
    tally: Option<Bytes>,
) -> Result<Page, StoreError> {
    let snapshot = space.snapshot(Level::AtLeast(revision)).await?;
    let page = snapshot.scan(&range, limit, Direction::Forward).await?;
    let message = |entry: outrigger_keyspace::Entry| Ok((stamp_of(&entry.key)?, entry.value.bytes));
    let messages = page.entries.into_iter().map(message).collect::<Result<Vec<_>, StoreError>>()?;
    let may_have_keys = || {
        messages.len() > SEARCHED_FOR_KEYS_MAX
            || messages.iter().any(|(_, value)| key_of(value).is_some())
    };
    let is_marked = match mark {
        Some(mark) if may_have_keys() => snapshot.get(&mark).await?.is_some(),
        _ => false,
    };
    let tally = match tally {
        Some(tally) if !page.more => snapshot.get(&tally).await?,
        _ => None,
    };
    let published = tally.map(|value| Tally::decode_record(value.bytes)).transpose()?;
    Ok(Page { messages, more: page.more, is_marked, published: published.map(|tally| tally.0) })
}
