//! Reads how far each consumer group is behind, and which topics hold dead letters. It needs no open broker, and writes nothing.

use crate::{
    TAIL_GROUP,
    dead_letter::{NAMESPACE, Notes},
    tables::{
        ATTEMPTS, Attempts, CLAIMS, CURSORS, Claim, Cursor, GROUPS, Group, GroupKeys, LATER,
        Message, OUTGOING, PARTITION, STORED_MESSAGES, TALLIES, TOPICS, TRIMS, TopicKeys, id,
        stamped,
    },
};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{
    Direction, KeyRange, KeyTuple, Record, Snapshot, Stamp, StoreFault, Table,
};
use outrigger_server::problems::stored_apps;
use outrigger_work::{Limit, Row, Scan};
use std::collections::{BTreeMap, BTreeSet};

/// How many groups, and how many topics, are read.
const NAMES_MAX: Limit = Limit { rows: 10_000, bytes: 4 << 20 };
/// How many failed or redriven events of one group are read.
const FAILED_MAX: Limit = Limit { rows: 50_000, bytes: 16 << 20 };
/// How many of those that keep failing are listed.
const FAILING_MAX: usize = 1_000;
/// How many delayed events that are due are read.
const DELAYED_MAX: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
/// How much of one topic is read to count its dead letters.
const LETTERS_MAX: Limit = Limit { rows: 1_000, bytes: 2 << 20 };
/// Fewer failures of an event are not reported, since a retry may well succeed.
pub(crate) const FAILURES_MIN: u32 = 3;

/// A registered group.
pub(crate) struct RegisteredGroup {
    pub(crate) broker: String,
    pub(crate) topic: String,
    pub(crate) group: String,
    pub(crate) record: Group,
    /// Who has dispatched to it last.
    pub(crate) claim: Claim,
}

/// How far a group is behind.
#[derive(Default)]
pub(crate) struct Lag {
    /// The events that it has not handled, with those that wait for a retry.
    pub(crate) events: u64,
    /// The same without those whose retry is not due. None while the group is paused.
    pub(crate) due: u64,
    /// Since when the oldest event that has not failed is waiting.
    pub(crate) waiting_since: Option<Wall>,
    /// The same for all events.
    pub(crate) oldest: Option<Wall>,
    pub(crate) failing: Vec<FailingEvent>,
}

/// An event that has failed at least [`FAILURES_MIN`] times.
pub(crate) struct FailingEvent {
    pub(crate) id: String,
    pub(crate) attempts: Attempts,
}

/// The dead letters of one group in one topic.
pub(crate) struct DeadLetters {
    pub(crate) broker: String,
    pub(crate) topic: String,
    /// For the copies that are kept for an external broker: the namespace of their app.
    pub(crate) namespace: Option<String>,
    pub(crate) count: u64,
    /// Whether the whole topic was read.
    pub(crate) is_complete: bool,
    /// When the oldest of those that were read became a dead letter.
    pub(crate) since: Wall,
    pub(crate) newest: Notes,
}

impl DeadLetters {
    fn has_same_group(&self, other: &Self) -> bool {
        self.namespace == other.namespace && self.newest.group == other.newest.group
    }
}

/// Whether the embedded broker called `broker` has topics, groups or delayed events.
///
/// # Errors
/// If the store cannot be read.
pub async fn is_broker_used(snapshot: &dyn Snapshot, broker: &str) -> Result<bool, StoreFault> {
    let name = (broker.to_owned(),);
    for range in [TOPICS.range(&name), GROUPS.range(&name), LATER.range(&name)] {
        if !snapshot.scan(&range, 1, Direction::Forward).await?.entries.is_empty() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// The topic and the name of a group that has yet to handle events of the embedded broker called `broker`.
///
/// # Errors
/// If the store cannot be read.
pub async fn find_waiting_group(
    snapshot: &dyn Snapshot,
    broker: &str,
) -> Result<Option<(String, String)>, StoreFault> {
    for registered in groups(snapshot, Some(broker)).await? {
        if !registered.group.starts_with(TAIL_GROUP)
            && registered.oldest_event(snapshot).await?.is_some()
        {
            return Ok(Some((registered.topic, registered.group)));
        }
    }
    Ok(None)
}

/// A topic of the embedded broker called `broker` that has events, but no group.
///
/// # Errors
/// If the store cannot be read.
pub async fn find_unread_topic(
    snapshot: &dyn Snapshot,
    broker: &str,
) -> Result<Option<String>, StoreFault> {
    let groups = groups(snapshot, Some(broker)).await?;
    let readers = groups.iter().filter(|registered| !registered.group.starts_with(TAIL_GROUP));
    let topics_with_readers = BTreeSet::from_iter(readers.map(|group| &group.topic));

    let mut topics =
        Scan::new(snapshot, &TOPICS, of_broker(&TOPICS, Some(broker))).limit(NAMES_MAX);
    while let Some(Row { key: (_, topic), .. }) = topics.next().await? {
        if !topics_with_readers.contains(&topic) && has_events(snapshot, broker, &topic).await? {
            return Ok(Some(topic));
        }
    }
    Ok(None)
}

async fn has_events(
    snapshot: &dyn Snapshot,
    broker: &str,
    topic: &str,
) -> Result<bool, StoreFault> {
    let trim = read_or_default(snapshot, &TRIMS, &(broker.to_owned(), topic.to_owned(), PARTITION))
        .await?;
    let range = TopicKeys::new(broker, topic).between(trim.start().after, None);
    let mut rows = Scan::new(snapshot, &STORED_MESSAGES, range).backward().limit(LETTERS_MAX);
    while let Some(row) = rows.next().await? {
        // A dead letter that was redriven or discarded leaves an empty row.
        if Message::decode_record(row.value.0).is_ok_and(|message| message != Message::default()) {
            return Ok(true);
        }
    }

    // The rows beyond the limit may be events.
    Ok(rows.has_more())
}

/// The groups of `broker`, or of all brokers.
pub(crate) fn groups<'a>(
    snapshot: &'a dyn Snapshot,
    broker: Option<&'a str>,
) -> BoxFuture<'a, Result<Vec<RegisteredGroup>, StoreFault>> {
    Box::pin(async move {
        let rows = Scan::new(snapshot, &GROUPS, of_broker(&GROUPS, broker))
            .limit(NAMES_MAX)
            .rows()
            .await?;
        let claims = Scan::new(snapshot, &CLAIMS, of_broker(&CLAIMS, broker))
            .limit(NAMES_MAX)
            .rows()
            .await?;
        let mut claims: BTreeMap<_, _> =
            claims.into_iter().map(|row| (row.key, row.value)).collect();

        let registered = |row: Row<(String, String, String), Group>| {
            let (broker, topic, group) = row.key;
            let claim = claims.remove(&(broker.clone(), topic.clone(), PARTITION, group.clone()));
            RegisteredGroup {
                broker,
                topic,
                group,
                record: row.value,
                claim: claim.unwrap_or_default(),
            }
        };
        Ok(rows.into_iter().map(registered).collect())
    })
}

impl RegisteredGroup {
    /// When the oldest event was published that the group has not settled.
    pub(crate) async fn oldest_event(
        &self,
        snapshot: &dyn Snapshot,
    ) -> Result<Option<Wall>, StoreFault> {
        let name = (self.broker.clone(), self.topic.clone(), PARTITION, self.group.clone());
        let keys = TopicKeys::new(&self.broker, &self.topic);
        let unsettled =
            keys.between(read_or_default(snapshot, &CURSORS, &name).await?.floor.into(), None);
        let parked =
            KeyRange::prefix(GroupKeys::new(&self.broker, &self.topic, &self.group).parked);

        // A parked event is settled in the log, so it may be older than all that the cursor has not passed.
        let first_parked = end_of(snapshot, &parked, Direction::Forward).await?;
        let first_unsettled = end_of(snapshot, &unsettled, Direction::Forward).await?;
        let published_at = |message: Message| Wall(message.published_at_ms);
        Ok(earlier(first_parked.map(published_at), first_unsettled.map(published_at)))
    }

    pub(crate) fn lag<'a>(
        &'a self,
        snapshot: &'a dyn Snapshot,
        now: Wall,
    ) -> BoxFuture<'a, Result<Lag, StoreFault>> {
        Box::pin(async move {
            let partition = (self.broker.clone(), self.topic.clone(), PARTITION);
            let name = (self.broker.clone(), self.topic.clone(), PARTITION, self.group.clone());
            let published = read_or_default(snapshot, &TALLIES, &partition).await?.0;
            let cursor = read_or_default(snapshot, &CURSORS, &name).await?;
            let start = read_or_default(snapshot, &TRIMS, &partition).await?.start();
            // A group does not count dropped events as settled at once.
            let unsettled = published.saturating_sub(cursor.settled.max(start.deleted));
            let mut lag = Lag { events: unsettled, due: unsettled, ..Lag::default() };
            if unsettled > 0 {
                let after = Stamp::from(cursor.floor).max(start.after);
                let reads_since = self.record.reads_since();
                lag.waiting_since = self.first_due_at(snapshot, after, reads_since).await?;

                // A replay restarts the wait only for the events that the group had reached.
                if let Some(reached) = self.record.reached {
                    let after = after.max(reached.into());
                    let reads_since = Wall(self.record.unreached_since_ms);
                    let due_at = self.first_due_at(snapshot, after, reads_since).await?;
                    lag.waiting_since = earlier(lag.waiting_since, due_at);
                }
            }

            // Delayed events are moved to their topic only while a runtime has their broker open.
            let delayed = due_range(&self.broker, now);
            let mut delayed = Scan::new(snapshot, &LATER, delayed).limit(DELAYED_MAX);
            while let Some(Row { key: (_, due_ms, _), value, .. }) = delayed.next().await? {
                if value.topic == self.topic {
                    lag.events += 1;
                    lag.due += 1;
                    lag.waiting_since = earlier(lag.waiting_since, Some(Wall(due_ms)));
                }
            }

            lag.oldest = lag.waiting_since;
            lag.add_parked(snapshot, &name, &cursor, now).await?;
            if self.record.paused {
                lag.due = 0;
            }
            Ok(lag)
        })
    }

    /// When the first event after `after` became due for a group that has asked for it since `reads_since`.
    async fn first_due_at(
        &self,
        snapshot: &dyn Snapshot,
        after: Stamp,
        reads_since: Wall,
    ) -> Result<Option<Wall>, StoreFault> {
        let range = TopicKeys::new(&self.broker, &self.topic).between(after, None);
        let Some(first) = end_of(snapshot, &range, Direction::Forward).await? else {
            return Ok(None);
        };
        // An empty or damaged row has no time.
        if first.published_at_ms == 0 {
            return Ok(None);
        }
        Ok(Some(Wall(first.published_at_ms).max(reads_since)))
    }
}

impl Lag {
    /// Adds the parked messages of the group `name`.
    async fn add_parked(
        &mut self,
        snapshot: &dyn Snapshot,
        name: &(String, String, u32, String),
        cursor: &Cursor,
        now: Wall,
    ) -> Result<(), StoreFault> {
        let mut parked = Scan::new(snapshot, &ATTEMPTS, ATTEMPTS.range(name)).limit(FAILED_MAX);
        let mut unread_spilled = cursor.spilled;
        let mut read_to = Stamp::default();
        while let Some(Row { key: (.., stamp), value, .. }) = parked.next().await? {
            unread_spilled = unread_spilled.saturating_sub(value.is_spilled().into());
            read_to = stamp;
            self.add_attempts(stamp, value, now);
        }
        if !parked.has_more() {
            return Ok(());
        }
        self.events += unread_spilled;

        // One of the unread ones may be due, and an autoscaler must not stop the last instance then.
        self.due += unread_spilled.max(1);

        // The cursor names failing events for this case: they are reported although the scan has not reached them.
        let prefix = ATTEMPTS.start_with(name);
        let failing = cursor.failing.iter().copied().map(Stamp::from);
        for stamp in failing.filter(|stamp| *stamp > read_to) {
            if let Some(value) = snapshot.get(&stamped(&prefix, stamp)).await? {
                self.add_attempts(stamp, ATTEMPTS.decode(value.bytes)?, now);
            }
        }
        Ok(())
    }

    fn add_attempts(&mut self, stamp: Stamp, attempts: Attempts, now: Wall) {
        let is_due = attempts.not_before_ms <= now.0;
        self.events += 1;
        self.due += u64::from(is_due);

        // A redriven or spilled event has not failed yet. The former may have been put off on purpose.
        let waiting_since =
            (is_due && attempts.failed == 0).then_some(Wall(attempts.not_before_ms));
        let failed_since = (attempts.failed > 0).then_some(Wall(attempts.first_failed_ms));
        self.waiting_since = earlier(self.waiting_since, waiting_since);
        self.oldest = earlier(self.oldest, earlier(waiting_since, failed_since));

        if attempts.failed >= FAILURES_MIN && self.failing.len() < FAILING_MAX {
            self.failing.push(FailingEvent { id: id(stamp), attempts });
        }
    }
}

/// The earlier of the times that are known.
fn earlier(left: Option<Wall>, right: Option<Wall>) -> Option<Wall> {
    left.into_iter().chain(right).min()
}

/// The delayed events of `broker` whose time has passed.
fn due_range(broker: &str, now: Wall) -> KeyRange {
    let at = |time_ms: u64| LATER.start_with(&(broker.to_owned(), time_ms));
    KeyRange::new(at(0), at(now.0))
}

/// By `app/component`: the delayed events for a broker of another system that are due, but not published.
pub(crate) async fn unsent(
    snapshot: &dyn Snapshot,
    now: Wall,
) -> Result<BTreeMap<String, Lag>, StoreFault> {
    let mut names = stored_apps(snapshot, &LATER, |(broker, ..)| broker).await?;
    names.extend(stored_apps(snapshot, &OUTGOING, |(broker, ..)| broker).await?);

    let mut lags = BTreeMap::new();
    for name in names.into_iter().filter(|name| name.contains('/')) {
        let due =
            Scan::new(snapshot, &LATER, due_range(&name, now)).limit(DELAYED_MAX).rows().await?;
        let queued = Scan::new(snapshot, &OUTGOING, OUTGOING.range(&(name.clone(),)))
            .limit(DELAYED_MAX)
            .rows()
            .await?;

        let due_times = due.iter().map(|Row { key: (_, due_ms, _), .. }| *due_ms);
        let queued_times = queued.iter().map(|row| row.value.published_at_ms);
        let oldest = due_times.chain(queued_times).min().map(Wall);
        let count = (due.len() + queued.len()) as u64;
        lags.insert(name, Lag { events: count, due: count, oldest, ..Lag::default() });
    }
    Ok(lags)
}

/// The dead letters of `broker`, or of all brokers.
pub(crate) async fn dead_letters(
    snapshot: &dyn Snapshot,
    broker: Option<&str>,
) -> Result<Vec<DeadLetters>, StoreFault> {
    let mut all_letters = Vec::new();
    let mut topics = Scan::new(snapshot, &TOPICS, of_broker(&TOPICS, broker)).limit(NAMES_MAX);
    while let Some(Row { key: (broker, topic), .. }) = topics.next().await? {
        let trim =
            read_or_default(snapshot, &TRIMS, &(broker.clone(), topic.clone(), PARTITION)).await?;
        let range = TopicKeys::new(&broker, &topic).between(trim.start().after, None);
        if !has_dead_letter_at_an_end(snapshot, &range).await? {
            continue;
        }

        let scan = || Scan::new(snapshot, &STORED_MESSAGES, range.clone()).limit(LETTERS_MAX);
        let mut from_end = scan().backward();
        let mut letters = count_by_group(&mut from_end, &broker, &topic).await?;
        if from_end.has_more() {
            // The many letters of one group must not hide the old ones of another. The two scans may overlap, so no
            // group is counted in both.
            let mut oldest = count_by_group(&mut scan(), &broker, &topic).await?;
            oldest.retain(|old| !letters.iter().any(|new| new.has_same_group(old)));
            letters.extend(oldest);
        }
        all_letters.extend(letters);
    }
    Ok(all_letters)
}

/// Whether `range` begins or ends with a dead letter, or with the empty row that one has left. Other topics are not searched.
async fn has_dead_letter_at_an_end(
    snapshot: &dyn Snapshot,
    range: &KeyRange,
) -> Result<bool, StoreFault> {
    let is_or_was_letter = |message: Message| {
        message == Message::default() || message.metadata.contains_key(crate::dead_letter::CAUSE)
    };
    let Some(last) = end_of(snapshot, range, Direction::Backward).await? else { return Ok(false) };
    if is_or_was_letter(last) {
        return Ok(true);
    }
    Ok(end_of(snapshot, range, Direction::Forward).await?.is_some_and(is_or_was_letter))
}

/// The dead letters that `scan` finds.
async fn count_by_group(
    scan: &mut Scan<'_, (String, String, u32, Stamp), crate::tables::Stored>,
    broker: &str,
    topic: &str,
) -> Result<Vec<DeadLetters>, StoreFault> {
    let mut by_group = BTreeMap::new();
    while let Some(row) = scan.next().await? {
        let Ok(mut message) = Message::decode_record(row.value.0) else { continue };
        let Some(notes) = Notes::take(&mut message.metadata) else { continue };
        let namespace = message.metadata.remove(NAMESPACE);

        let group = (namespace.clone(), notes.group.clone());
        let letters = by_group.entry(group).or_insert_with(|| DeadLetters {
            broker: broker.to_owned(),
            topic: topic.to_owned(),
            namespace,
            count: 0,
            is_complete: true,
            since: notes.at,
            newest: Notes::default(),
        });
        letters.count += 1;
        letters.since = letters.since.min(notes.at);
        if notes.at >= letters.newest.at {
            letters.newest = notes;
        }
    }

    let is_complete = !scan.has_more();
    Ok(by_group.into_values().map(|letters| DeadLetters { is_complete, ..letters }).collect())
}

/// The first or last message of `range`. One that is damaged reads as empty.
async fn end_of(
    snapshot: &dyn Snapshot,
    range: &KeyRange,
    direction: Direction,
) -> Result<Option<Message>, StoreFault> {
    let entry = snapshot.scan(range, 1, direction).await?.entries.pop();
    Ok(entry.map(|entry| Message::decode_record(entry.value.bytes).unwrap_or_default()))
}

fn of_broker<K: KeyTuple, V: Record>(table: &Table<K, V>, broker: Option<&str>) -> KeyRange {
    match broker {
        Some(broker) => table.range(&(broker.to_owned(),)),
        None => table.range(&()),
    }
}

async fn read_or_default<K: KeyTuple, V: Record + Default>(
    snapshot: &dyn Snapshot,
    table: &Table<K, V>,
    key: &K,
) -> Result<V, StoreFault> {
    match snapshot.get(&table.key(key)).await? {
        Some(value) => Ok(table.decode(value.bytes)?),
        None => Ok(V::default()),
    }
}
