//! Retention: the sweeper deletes the front of a log once no group needs it, a bounded batch per commit.
//!
//! In a topic with groups, messages are deleted once every group has settled them and their retention for replay is
//! over. Without groups, they are deleted after the retention time, up to the first dead letter that is still kept.
//! Compacted topics keep [the newest message of each
//! key](crate::compaction). Each commit records how far it deleted, so the next batch starts there and deleted rows are
//! never scanned again.
//!
//! Each commit conflicts with changes to the list of groups: a group that registers concurrently either sees the
//! messages, or their deletion was committed before it registered.

use crate::{
    compaction,
    dead_letter::Notes,
    error::StoreError,
    limits::COMMIT_WITHIN,
    names::TAIL_GROUP,
    patterns::Sweep,
    retention::{KeepHandled, Retentions},
    settings::BrokerSettings,
    tables::{
        CURSORS, Cursor, GROUPS, KEPT_TOPICS, Message, PARTITION, Retention, TOPICS, Tally,
        TopicKeys, Trim, full_size, stamp_of,
    },
    writes::Deletions,
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, StorageName, Wall, whole_millis};
use outrigger_keyspace::{
    Direction, Entry, KeyRange, Level, Record, Snapshot, Space, Stamp, TransactError, Tx, Write,
};
use outrigger_work::until_done;
use std::{collections::BTreeSet, sync::Arc, time::Duration};
use tokio::sync::watch;

/// Most messages deleted in one commit.
pub(crate) const DELETE_BATCH: usize = 1_000;
/// All topics are swept every tenth of the retention time, within these bounds.
const ROUND_MAX: Duration = Duration::from_secs(60 * 60);
const ROUND_MIN: Duration = Duration::from_secs(1);
/// There may be very many topics: they are swept in batches of this size, each followed by a pause of `PAUSE_FACTOR`
/// times its duration.
const TOPICS_AT_ONCE: usize = 500;
const PAUSE_FACTOR: u32 = 9;

/// The sweeper of one broker.
pub(crate) struct Sweeper {
    space: Space,
    broker: Arc<str>,
    settings: BrokerSettings,
    /// The topics for which a sweep was requested. They are taken within `sweep_pause`.
    requested: watch::Sender<BTreeSet<Arc<str>>>,
    retentions: Retentions,
}

impl Sweeper {
    pub(crate) fn new(space: Space, broker: Arc<str>, settings: BrokerSettings) -> Self {
        Self {
            space,
            broker,
            settings,
            requested: watch::Sender::default(),
            retentions: Retentions::default(),
        }
    }

    /// Asks for a sweep of `topic`, of which more messages may have become needless.
    pub(crate) fn request(&self, topic: Arc<str>) {
        self.requested.send_if_modified(|topics| topics.insert(topic));
    }

    /// Sets what `app` wants to keep of the handled messages. A change wakes the sweeper, which stores it.
    pub(crate) fn keep_handled(&self, app: &StorageName, kept: KeepHandled) {
        let is_new = self.retentions.set(app, kept);
        self.requested.send_if_modified(|_| is_new);
    }

    /// The same for the dead letters of its `group`.
    pub(crate) fn keep_dead_letters(&self, app: &StorageName, group: &str, time: Option<Duration>) {
        let is_new = self.retentions.set_for_dead_letters(app, group, time);
        self.requested.send_if_modified(|_| is_new);
    }

    /// Lets that time apply to the `group` of one of the app's handlers too.
    pub(crate) fn add_handler_group(&self, app: &StorageName, group: &str) {
        let is_new = self.retentions.add_handler_group(app, group);
        self.requested.send_if_modified(|_| is_new);
    }

    pub(crate) fn is_compacted(&self, topic: &str) -> bool {
        self.retentions.is_compacted(topic)
    }

    /// Runs the sweeper until it is stopped.
    pub(crate) async fn run(self: Arc<Self>) {
        let world = Arc::clone(self.space.world());
        if world.sandbox().is_some() {
            // A test asks for the events that were published, also after they have been handled.
            return;
        }
        let settings = &self.settings;
        let round = (settings.retention / 10).clamp(ROUND_MIN, ROUND_MAX);
        // The first round comes soon after the start, to finish deletions that a crash interrupted.
        let mut next_round = world.sleep(settings.sweep_pause);

        // Requests from before this line signal nothing; the first round takes them.
        let mut requested = self.requested.subscribe();
        // The topics that the current round has not come to, and the pause before its next batch.
        let mut unswept = None;
        let mut batch_pause = world.sleep(Duration::ZERO);
        loop {
            let mut begins_round = false;
            tokio::select! {
                biased;
                () = &mut next_round => {
                    next_round = world.sleep(round);
                    begins_round = true;
                    unswept = Some(TOPICS.range(&(self.broker.to_string(),)));
                }
                // The pause gathers the requests of many commits into one sweep.
                Ok(()) = requested.changed() => world.sleep(settings.sweep_pause).await,
                () = &mut batch_pause, if unswept.is_some() => {}
            }

            // Before the exchange, so that a retention that changes during it wakes the loop again.
            requested.mark_unchanged();
            // Stored retentions expire, so each round renews them.
            let exchange = || self.retentions.exchange(&self.space, &self.broker, begins_round);
            let retentions = until_done(&*world, "retention", exchange).await;

            for topic in self.take_requested() {
                self.sweep(&topic, &retentions).await;
            }

            if let Some(range) = unswept.take() {
                let begun = world.mono();
                unswept = self.sweep_first_topics(range, &retentions).await;
                batch_pause = world.sleep(world.mono().since(begun) * PAUSE_FACTOR);
            }
        }
    }

    fn take_requested(&self) -> BTreeSet<Arc<str>> {
        let mut topics = BTreeSet::new();
        self.requested.send_if_modified(|requested| {
            topics = std::mem::take(requested);
            // Not reported as a change, or the sweeper would wake itself.
            false
        });
        topics
    }

    /// Sweeps the first topics of `range`, and returns the rest of the range.
    async fn sweep_first_topics(
        &self,
        range: KeyRange,
        retentions: &[Retention],
    ) -> Option<KeyRange> {
        let page = async {
            let snapshot = self.space.snapshot(Level::Local).await?;
            let page = snapshot.scan(&range, TOPICS_AT_ONCE, Direction::Forward).await?;
            let mut topics = Vec::new();
            for entry in &page.entries {
                let (_broker, topic) = TOPICS.decode_key(&entry.key)?;
                topics.push(topic);
            }

            let rest = match page.entries.last() {
                Some(last) if page.more => Some(range.after(&last.key)),
                _ => None,
            };
            Ok::<_, StoreError>((topics, rest))
        };

        let (topics, rest) = match page.await {
            Ok(page) => page,
            Err(error) => {
                tracing::warn!(broker = %self.broker, %error, "topics could not be listed");
                return None;
            }
        };
        for topic in topics {
            self.sweep(&topic, retentions).await;
        }
        rest
    }

    /// Deletes the messages at the front of `topic` that are no longer needed.
    async fn sweep(&self, topic: &str, retentions: &[Retention]) {
        if let Err(error) = self.delete_batches(topic, retentions).await {
            tracing::warn!(broker = %self.broker, %topic, %error, "old messages could not be deleted");
        }
    }

    async fn delete_batches(
        &self,
        topic: &str,
        retentions: &[Retention],
    ) -> Result<(), StoreError> {
        let space = &self.space;
        let keys = TopicKeys::new(&self.broker, topic);
        let names = (self.broker.to_string(), topic.to_owned());
        let kept = self.retention_of(topic, retentions);

        loop {
            let deadline = Deadline::after(&**space.world(), COMMIT_WITHIN);
            let delete_batch = |tx| delete_batch(space, tx, &keys, &names, &kept);
            let (has_more, _) = space.transact(deadline, delete_batch).await?;
            if !has_more {
                return Ok(());
            }
        }
    }

    /// What `topic` keeps at this moment, by the broker's settings and the `retentions` of all its apps.
    fn retention_of(&self, topic: &str, retentions: &[Retention]) -> TopicRetention {
        let now_ms = self.space.world().wall().0;
        let cutoff = |kept_ms| Wall(now_ms.saturating_sub(kept_ms));

        let mut dead_letters = Vec::new();
        let mut handled = BTreeSet::new();
        for retention in retentions {
            if let Some(limit) = &retention.dead_letters {
                for group in limit.handler_groups.iter().chain([&limit.group]) {
                    dead_letters.push((group.clone(), cutoff(limit.time_ms)));
                }
            }
            // The other limits only shorten the time, so without one the app keeps nothing.
            if retention.time_ms > 0 {
                handled.insert(Limits {
                    cutoff: cutoff(retention.time_ms),
                    messages: retention.messages.unwrap_or(u64::MAX),
                    bytes: retention.bytes,
                });
            }
        }

        TopicRetention {
            awaits_subscribers: self.settings.keeps_without_subscribers,
            without_groups: cutoff(whole_millis(self.settings.retention)),
            dead_letters,
            has_copies: self.settings.copies_of.is_some(),
            handled,
            is_compacted: retentions.iter().any(|retention| retention.compacts(topic)),
        }
    }
}

/// Retention of messages that no group needs.
struct TopicRetention {
    /// Whether messages are stored for a group that has yet to subscribe.
    awaits_subscribers: bool,
    /// A topic without groups keeps messages published after this time.
    without_groups: Wall,
    /// It keeps the dead letters of these groups from after these times, and all of other groups.
    dead_letters: Vec<(String, Wall)>,
    /// Whether its dead letters are copies of those in another system.
    has_copies: bool,
    /// A topic with groups keeps the handled messages that are within any of these.
    handled: BTreeSet<Limits>,
    /// Whether the newest message of each key stays in any case.
    is_compacted: bool,
}

impl TopicRetention {
    /// The limit that an app has set for the dead letters of `group`. The copies of a broker all belong to one app.
    fn cutoff_for(&self, group: &str) -> Option<Wall> {
        let limits =
            self.dead_letters.iter().filter(|(limited, _)| self.has_copies || limited == group);
        limits.map(|(_, cutoff)| *cutoff).min()
    }

    /// Whether a topic without groups keeps the stored message `value`. An undecodable one is not kept.
    fn keeps_unread(&self, value: &Bytes) -> bool {
        let Ok(mut message) = Message::decode_record(value.clone()) else { return false };
        let cutoff = match Notes::take(&mut message.metadata) {
            Some(notes) => self.cutoff_for(&notes.group),
            None => Some(self.without_groups),
        };
        cutoff.is_none_or(|cutoff| message.published_at_ms > cutoff.0)
    }
}

/// What one app keeps of the handled messages: those that are within all three limits.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Limits {
    /// Only messages that were published after this time are kept.
    cutoff: Wall,
    /// Most messages of the topic.
    messages: u64,
    /// Most bytes of handled messages.
    bytes: Option<u64>,
}

impl Limits {
    /// How many of `front`, the first messages above the floor, are beyond one of these limits. The topic has had
    /// `published` messages in all.
    fn count_beyond(&self, front: &[Entry], published: u64, trim: &Trim) -> usize {
        let first_young = front.iter().position(|entry| is_young(&entry.value.bytes, self.cutoff));
        let too_old = first_young.unwrap_or(front.len());

        let stored = published.saturating_sub(trim.count);
        let too_many = usize::try_from(stored.saturating_sub(self.messages)).unwrap_or(usize::MAX);

        let mut too_heavy = 0;
        let mut weight = trim.weight;
        for entry in front {
            if self.bytes.is_none_or(|bytes| weight <= bytes) {
                break;
            }
            weight = weight.saturating_sub(size(entry));
            too_heavy += 1;
        }

        too_old.max(too_many).max(too_heavy).min(front.len())
    }
}

/// Deletes one batch of messages that no group needs and that are not `kept`. Returns whether there may be more.
async fn delete_batch(
    space: &Space,
    tx: Tx,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &TopicRetention,
) -> Result<bool, TransactError<StoreError>> {
    if tx.get(&KEPT_TOPICS, names).await?.is_some() {
        return Ok(false);
    }

    let groups = tx.scan(&keys.groups, usize::MAX, Direction::Forward).await?;
    if groups.more {
        // More groups than fit into a page: the positions of the others are unknown.
        return Ok(false);
    }
    let stored_trim = match tx.get_raw(&keys.trim).await? {
        Some(value) => Trim::decode_record(value.bytes)?,
        None => Trim::default(),
    };

    // Read outside the transaction, to avoid conflicts: cursors move all the time, but only forward, and the log grows
    // only at its end.
    let snapshot = space.snapshot(Level::AtLeast(tx.read_revision())).await?;
    let snapshot = &*snapshot;
    let now = space.world().wall();
    let sweep = Sweep { tx: &tx, keys, names, start: stored_trim.start(), now };
    let Some(groups) = sweep.deciding_groups(snapshot, groups.entries).await? else {
        return Ok(true);
    };

    let mut trim = stored_trim;
    let next = next_deletions(snapshot, keys, names, kept, &groups, &mut trim).await;
    let Deletions { writes, has_more } = next.map_err(TransactError::Refused)?;

    if trim != stored_trim {
        tx.making_room();
        for write in writes {
            tx.write(write);
        }
        let value = trim.encode_record();
        tx.write(Write::Put { key: keys.trim.clone(), value, expires_at: None });
    }
    Ok(has_more)
}

/// Chooses the next batch by the kind of topic, and moves `trim` past it.
async fn next_deletions(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &TopicRetention,
    groups: &[Entry],
    trim: &mut Trim,
) -> Result<Deletions, StoreError> {
    let Some(settled_to) = lowest_floor(snapshot, names, groups).await? else {
        return Ok(Deletions::default());
    };

    if trim.newest > 0 && !kept.is_compacted {
        // Compaction was turned off. What it has kept lies below the floor, where no other batch looks.
        compaction::end(snapshot, keys, names, settled_to, trim).await
    } else if groups.is_empty() || (kept.awaits_subscribers && groups.iter().all(is_tail)) {
        // A tail only looks. What it has seen still waits for a subscriber, or for a redrive.
        next_without_groups(snapshot, keys, names, kept, settled_to, trim).await
    } else {
        next_handled(snapshot, keys, names, kept, settled_to, trim).await
    }
}

fn is_tail(group: &Entry) -> bool {
    GROUPS.decode_key(&group.key).is_ok_and(|(.., name)| name.starts_with(TAIL_GROUP))
}

/// The lowest floor of all `groups`; `None` if a group has no cursor.
async fn lowest_floor(
    snapshot: &dyn Snapshot,
    (broker, topic): &(String, String),
    groups: &[Entry],
) -> Result<Option<Stamp>, StoreError> {
    let mut lowest = Stamp { revision: u64::MAX, index: u16::MAX };
    for entry in groups {
        let (_, _, group) = GROUPS.decode_key(&entry.key)?;
        let key = CURSORS.key(&(broker.clone(), topic.clone(), PARTITION, group));
        let Some(cursor) = snapshot.get(&key).await? else { return Ok(None) };
        lowest = lowest.min(Cursor::decode_record(cursor.bytes)?.floor.into());
    }
    Ok(Some(lowest))
}

/// The next batch of a topic without groups: messages older than the retention time. Its tails have read up to `settled_to`.
async fn next_without_groups(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &TopicRetention,
    settled_to: Stamp,
    trim: &mut Trim,
) -> Result<Deletions, StoreError> {
    let floor = Stamp::from(trim.floor);
    if settled_to <= floor {
        return Ok(Deletions::default());
    }
    let range = keys.through(floor, settled_to);
    let is_kept = |entry: &Entry| kept.keeps_unread(&entry.value.bytes);

    // Usually there is nothing to delete, and only this one row is read.
    let first = snapshot.scan(&range, 1, Direction::Forward).await?;
    if first.entries.iter().all(is_kept) {
        return Ok(Deletions::default());
    }

    let page = snapshot.scan(&range, DELETE_BATCH, Direction::Forward).await?;
    let count = page.entries.iter().position(is_kept).unwrap_or(page.entries.len());
    let leaving = &page.entries[..count];
    let writes = delete_front(snapshot, keys, names, kept.is_compacted, leaving, trim).await?;
    Ok(Deletions { writes, has_more: page.more && count == page.entries.len() })
}

/// The next batch of a topic whose groups have all settled the messages up to `settled_to`.
async fn next_handled(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    kept: &TopicRetention,
    settled_to: Stamp,
    trim: &mut Trim,
) -> Result<Deletions, StoreError> {
    let floor = Stamp::from(trim.floor);
    if settled_to <= floor {
        return Ok(Deletions::default());
    }

    let limits_bytes = kept.handled.iter().any(|limits| limits.bytes.is_some());
    let has_more_to_weigh = limits_bytes && weigh(snapshot, keys, settled_to, trim).await?;
    let page =
        snapshot.scan(&keys.through(floor, settled_to), DELETE_BATCH, Direction::Forward).await?;

    // A message stays as long as one app keeps it.
    let mut count = page.entries.len();
    for limits in &kept.handled {
        let published = match snapshot.get(&keys.tally).await? {
            Some(value) => Tally::decode_record(value.bytes)?.0,
            None => 0,
        };
        count = count.min(limits.count_beyond(&page.entries, published, trim));
    }

    let leaving = &page.entries[..count];
    let writes = delete_front(snapshot, keys, names, kept.is_compacted, leaving, trim).await?;
    let has_more_to_delete = page.more && count == page.entries.len();
    Ok(Deletions { writes, has_more: has_more_to_weigh || has_more_to_delete })
}

/// Adds the sizes of the next batch of settled messages to `trim`, each once. Returns whether there are more.
pub(crate) async fn weigh(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    settled_to: Stamp,
    trim: &mut Trim,
) -> Result<bool, StoreError> {
    let from = trim.weighed_to.map_or(trim.floor.into(), Stamp::from);
    if settled_to <= from {
        return Ok(false);
    }
    let page =
        snapshot.scan(&keys.through(from, settled_to), DELETE_BATCH, Direction::Forward).await?;
    if let Some(last) = page.entries.last() {
        trim.weighed_to = Some(stamp_of(&last.key)?.into());
        trim.weight += page.entries.iter().map(size).sum::<u64>();
    }
    Ok(page.more)
}

/// Deletes `leaving`, the front of the log, except the messages that compaction keeps.
pub(crate) async fn delete_front(
    snapshot: &dyn Snapshot,
    keys: &TopicKeys,
    names: &(String, String),
    is_compacted: bool,
    leaving: &[Entry],
    trim: &mut Trim,
) -> Result<Vec<Write>, StoreError> {
    let Some(last) = leaving.last() else { return Ok(Vec::new()) };
    let floor = Stamp::from(trim.floor);
    let last = stamp_of(&last.key)?;

    let urgent = keys.urgent_through(last);
    let any_urgent = !snapshot.scan(&urgent, 1, Direction::Forward).await?.entries.is_empty();
    let mut writes = Vec::new();
    if any_urgent {
        writes.push(Write::DeleteRange { range: urgent });
    }

    trim.floor = last.into();
    trim.count += u64::try_from(leaving.len()).unwrap_or(u64::MAX);
    if trim.weighed_to.is_some_and(|to| Stamp::from(to) > last) {
        trim.weight = trim.weight.saturating_sub(leaving.iter().map(size).sum());
    } else {
        // All that was weighed is leaving, so the next weighing starts at the new floor.
        trim.weighed_to = None;
        trim.weight = 0;
    }

    if is_compacted {
        writes.extend(compaction::keep_newest(snapshot, keys, names, leaving, trim).await?);
    } else {
        writes.push(Write::DeleteRange { range: keys.through(floor, last) });
    }
    Ok(writes)
}

/// The bytes of a message, with those of its claim check.
pub(crate) fn size(entry: &Entry) -> u64 {
    u64::try_from(full_size(&entry.value.bytes)).unwrap_or(u64::MAX)
}

/// Whether a message was published after `cutoff`. An undecodable message counts as old.
fn is_young(value: &Bytes, cutoff: Wall) -> bool {
    Message::decode_record(value.clone()).is_ok_and(|message| message.published_at_ms > cutoff.0)
}
