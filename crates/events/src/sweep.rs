//! Retention: the sweeper deletes the front of a log once no group needs it, a bounded batch per commit.
//!
//! With groups, that is what every group is done with, after as long as it is to be kept for a replay. Without, it is what
//! has been kept for the retention time. Of some topics [the newest message of each key](crate::compaction) stays. The
//! record of what was deleted is part of each commit, so the next piece begins where the last one ended: deleted rows are
//! never read again.
//!
//! A commit rests on the list of groups: one that registers at the same moment either sees the messages, or their
//! deletion was committed before it came.

use crate::{
    broker::Shared,
    compaction,
    error::StoreError,
    tables::{
        CURSORS, Cursor, GROUPS, Message, PARTITION, TOPICS, Tally, TopicKeys, Trim, full_size,
        stamp_of,
    },
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{
    Direction, Entry, KeyRange, Level, Record, Snapshot, Space, Stamp, TransactError, Tx, Write,
};
use std::{
    collections::BTreeSet,
    sync::{Arc, Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::Notify;

/// Most messages deleted in one commit.
const PIECE: usize = 1_000;
/// How long one piece may be kept from committing.
pub(crate) const COMMIT_WITHIN: Duration = Duration::from_secs(10);
/// Most messages that are looked at in one page.
pub(crate) const SCAN_PAGE: usize = 1_000;
/// All topics are looked at this often at most, and a tenth of the retention time at least.
const ROUND: Duration = Duration::from_secs(60 * 60);
const ROUND_MIN: Duration = Duration::from_secs(1);
/// So many of them at once, and then a pause so many times as long as they took: there may be very many.
const TOPICS_AT_ONCE: usize = 500;
const REST: u32 = 9;

/// Which topics are to be looked at.
#[derive(Debug, Default)]
pub(crate) struct Sweep {
    topics: Mutex<BTreeSet<Arc<str>>>,
    requested: Notify,
}

impl Sweep {
    /// Asks for `topic` to be looked at. Bounded by the number of topics with dispatchers.
    pub(crate) fn request(&self, topic: &Arc<str>) {
        let mut topics = self.topics.lock().unwrap_or_else(PoisonError::into_inner);
        if topics.insert(Arc::clone(topic)) {
            drop(topics);
            self.requested.notify_one();
        }
    }

    fn take(&self) -> BTreeSet<Arc<str>> {
        std::mem::take(&mut *self.topics.lock().unwrap_or_else(PoisonError::into_inner))
    }
}

/// Runs the sweeper until it is stopped.
pub(crate) async fn run(shared: Arc<Shared>) {
    let world = Arc::clone(shared.space.world());
    let settings = &shared.settings;
    let round = (settings.retention / 10).clamp(ROUND_MIN, ROUND);
    // The first round soon after the start: what was to be deleted before a crash is still there.
    let mut next_round = world.sleep(settings.sweep_pause);
    let (mut left, mut rest) = (None, world.sleep(Duration::ZERO));
    loop {
        tokio::select! {
            () = &mut next_round => {
                next_round = world.sleep(round);
                left = Some(TOPICS.range(&(shared.name.to_string(),)));
            }
            () = shared.sweep.requested.notified() => world.sleep(settings.sweep_pause).await,
            () = &mut rest, if left.is_some() => {}
        }
        for topic in shared.sweep.take() {
            sweep(&shared, &topic).await;
        }
        if let Some(range) = left.take() {
            let begun = world.mono();
            left = next_topics(&shared, range).await;
            rest = world.sleep(world.mono().since(begun) * REST);
        }
    }
}

/// Sweeps the first topics of `range`, which is a part of all; answers what is left of it.
async fn next_topics(shared: &Shared, range: KeyRange) -> Option<KeyRange> {
    let page = async {
        let snapshot = shared.space.snapshot(Level::Local).await?;
        let page = snapshot.scan(&range, TOPICS_AT_ONCE, Direction::Forward).await?;
        let name = |entry: &Entry| Ok(TOPICS.decode_key(&entry.key)?.1);
        let topics = page.entries.iter().map(name).collect::<Result<Vec<String>, StoreError>>()?;
        let last = page.entries.last().filter(|_| page.more);
        Ok::<_, StoreError>((topics, last.map(|last| range.after(&last.key))))
    };
    let (topics, left) = match page.await {
        Ok(page) => page,
        Err(error) => {
            tracing::warn!(broker = %shared.name, %error, "topics could not be listed");
            return None;
        }
    };
    for topic in topics {
        sweep(shared, &topic).await;
    }
    left
}

/// All keys of `range`, page by page.
pub(crate) async fn keys(
    snapshot: &dyn Snapshot,
    mut range: KeyRange,
) -> Result<Vec<Bytes>, StoreError> {
    let mut keys = Vec::new();
    loop {
        let page = snapshot.scan(&range, usize::MAX, Direction::Forward).await?;
        keys.extend(page.entries.into_iter().map(|entry| entry.key));
        match keys.last() {
            Some(last) if page.more => range = range.after(last),
            _ => return Ok(keys),
        }
    }
}

/// Deletes what is not needed any more at the front of `topic`.
async fn sweep(shared: &Shared, topic: &str) {
    if let Err(error) = pieces(shared, topic).await {
        tracing::warn!(broker = %shared.name, %topic, %error, "old messages could not be deleted");
    }
}

async fn pieces(shared: &Shared, topic: &str) -> Result<(), StoreError> {
    let space = &shared.space;
    let keys = TopicKeys::new(&shared.name, topic);
    let names = (shared.name.to_string(), topic.to_owned());
    let now = space.world().wall().0;
    let before = |kept| Wall(now.saturating_sub(millis(kept)));
    let handled = shared.kept_handled();
    let kept = Retained {
        unheard: before(shared.settings.retention),
        handled: Some(handled.time).filter(|time| !time.is_zero()).map(before),
        messages: handled.messages.unwrap_or(u64::MAX),
        bytes: handled.bytes,
        newest: handled.newest_of.contains(topic),
    };
    loop {
        let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
        let piece = |tx| piece(space, tx, &keys, &names, &kept);
        let (more, _) = space.transact(deadline, piece).await?;
        if !more {
            return Ok(());
        }
    }
}

/// What is kept though no group needs it.
struct Retained {
    /// Of a topic without groups: what was published since then.
    unheard: Wall,
    /// Of one with groups: the same, or nothing.
    handled: Option<Wall>,
    /// So many of these at most.
    messages: u64,
    /// So many bytes of these at most.
    bytes: Option<u64>,
    /// The newest message of each key.
    newest: bool,
}

pub(crate) fn millis(duration: Duration) -> u64 {
    u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)
}

/// Deletes one piece: what no group needs, but for what is `kept`. Answers whether there may be another.
async fn piece(
    space: &Space,
    tx: Tx,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &Retained,
) -> Result<bool, TransactError<StoreError>> {
    let groups = tx.scan(&keys.groups, usize::MAX, Direction::Forward).await?;
    if groups.more {
        // More groups than a page holds: what the others need is not known.
        return Ok(false);
    }
    let before = match tx.get_raw(&keys.trim).await? {
        Some(value) => Trim::decode_record(value.bytes)?,
        None => Trim::default(),
    };
    // Not read through the transaction: cursors move all the time, but only forward, and the log only at its other end.
    let snapshot = space.snapshot(Level::AtLeast(tx.read_revision())).await?;
    let snapshot = &*snapshot;
    let mut trim = before;
    let next = next(snapshot, keys, names, kept, &groups.entries, &mut trim).await;
    let (writes, more) = next.map_err(TransactError::Refused)?;
    if trim != before {
        tx.making_room();
        writes.into_iter().for_each(|write| tx.write(write));
        let value = trim.encode_record();
        tx.write(Write::Put { key: keys.trim.clone(), value, expires_at: None });
    }
    Ok(more)
}

/// What deletes the next piece, and whether there may be another.
async fn next(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &Retained,
    groups: &[Entry],
    trim: &mut Trim,
) -> Result<(Vec<Write>, bool), StoreError> {
    let Some(done) = done(snapshot, names, groups).await? else { return Ok((Vec::new(), false)) };
    if trim.newest > 0 && !kept.newest {
        compaction::end(snapshot, keys, names, done, trim).await
    } else if groups.is_empty() {
        unheard(snapshot, keys, names, kept, trim).await
    } else {
        handled(snapshot, keys, names, kept, done, trim).await
    }
}

/// Up to where all of `groups` are done; `None` if one cannot say.
async fn done(
    snapshot: &dyn Snapshot,
    names: &(String, String),
    groups: &[Entry],
) -> Result<Option<Stamp>, StoreError> {
    let mut done = Stamp { revision: u64::MAX, index: u16::MAX };
    for entry in groups {
        let (_, _, group) = GROUPS.decode_key(&entry.key)?;
        let key = CURSORS.key(&(names.0.clone(), names.1.clone(), PARTITION, group));
        let Some(cursor) = snapshot.get(&key).await? else { return Ok(None) };
        done = done.min(Cursor::decode_record(cursor.bytes)?.floor.into());
    }
    Ok(Some(done))
}

/// The next piece of a topic without groups: what was published long ago.
async fn unheard(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &Retained,
    trim: &mut Trim,
) -> Result<(Vec<Write>, bool), StoreError> {
    let range = keys.between(trim.floor.into(), None);
    let is_young = |entry: &Entry| is_young(&entry.value.bytes, kept.unheard);
    // Most often there is nothing to do, and only this is read.
    let first = snapshot.scan(&range, 1, Direction::Forward).await?;
    if first.entries.iter().all(is_young) {
        return Ok((Vec::new(), false));
    }
    let page = snapshot.scan(&range, PIECE, Direction::Forward).await?;
    let count = page.entries.iter().position(is_young).unwrap_or(page.entries.len());
    let writes = cut(snapshot, keys, names, kept, &page.entries[..count], trim).await?;
    Ok((writes, page.more && count == page.entries.len()))
}

/// The next piece of a topic whose groups are all `done` with what comes before that.
async fn handled(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &Retained,
    done: Stamp,
    trim: &mut Trim,
) -> Result<(Vec<Write>, bool), StoreError> {
    let floor = Stamp::from(trim.floor);
    if done <= floor {
        return Ok((Vec::new(), false));
    }
    let weighs_more = kept.bytes.is_some() && weigh(snapshot, keys, done, trim).await?;
    let page = snapshot.scan(&keys.through(floor, done), PIECE, Direction::Forward).await?;
    let mut count = page.entries.len();
    if let Some(cutoff) = kept.handled {
        let young = page.entries.iter().position(|entry| is_young(&entry.value.bytes, cutoff));
        let tally = snapshot.get(&keys.tally).await?;
        let tally = tally.map(|value| Tally::decode_record(value.bytes)).transpose()?;
        let stored = tally.unwrap_or_default().0.saturating_sub(trim.count);
        let too_many = stored.saturating_sub(kept.messages);
        let too_many = usize::try_from(too_many).unwrap_or(count).min(count);
        let mut weight = trim.weight;
        let too_heavy = page.entries.iter().take_while(|entry| {
            let is_over = kept.bytes.is_some_and(|bytes| weight > bytes);
            weight = weight.saturating_sub(size(entry));
            is_over
        });
        count = young.unwrap_or(count).max(too_many).max(too_heavy.count());
    }
    let writes = cut(snapshot, keys, names, kept, &page.entries[..count], trim).await?;
    Ok((writes, weighs_more || page.more && count == page.entries.len()))
}

/// Learns the bytes of messages that are done with, a piece at a time, each once. Answers whether there are more.
async fn weigh(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    done: Stamp,
    trim: &mut Trim,
) -> Result<bool, StoreError> {
    let from = trim.weighed_to.map_or(trim.floor.into(), Stamp::from);
    if done <= from {
        return Ok(false);
    }
    let page = snapshot.scan(&keys.through(from, done), PIECE, Direction::Forward).await?;
    if let Some(last) = page.entries.last() {
        trim.weighed_to = Some(stamp_of(&last.key)?.into());
        trim.weight += page.entries.iter().map(size).sum::<u64>();
    }
    Ok(page.more)
}

/// Deletes `leaving`, the front of the log, but for what stays as the newest of its key.
async fn cut(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &Retained,
    leaving: &[Entry],
    trim: &mut Trim,
) -> Result<Vec<Write>, StoreError> {
    let Some(last) = leaving.last() else { return Ok(Vec::new()) };
    let (floor, last) = (Stamp::from(trim.floor), stamp_of(&last.key)?);
    let urgent = keys.urgent_through(last);
    let any_urgent = !snapshot.scan(&urgent, 1, Direction::Forward).await?.entries.is_empty();
    let mut writes = Vec::new();
    writes.extend(any_urgent.then_some(Write::DeleteRange { range: urgent }));
    trim.floor = last.into();
    trim.count += u64::try_from(leaving.len()).unwrap_or(u64::MAX);
    if trim.weighed_to.is_some_and(|to| Stamp::from(to) > last) {
        trim.weight = trim.weight.saturating_sub(leaving.iter().map(size).sum());
    } else {
        (trim.weighed_to, trim.weight) = (None, 0);
    }
    if kept.newest {
        writes.extend(compaction::keep_newest(snapshot, keys, names, leaving, trim).await?);
    } else {
        writes.push(Write::DeleteRange { range: keys.through(floor, last) });
    }
    Ok(writes)
}

fn size(entry: &Entry) -> u64 {
    u64::try_from(full_size(&entry.value.bytes)).unwrap_or(u64::MAX)
}

/// Whether a message was published after `cutoff`. One that cannot be read is as old as can be.
fn is_young(value: &Bytes, cutoff: Wall) -> bool {
    Message::decode_record(value.clone()).is_ok_and(|message| message.published_at_ms > cutoff.0)
}
