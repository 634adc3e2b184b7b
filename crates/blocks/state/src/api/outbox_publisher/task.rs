//! The task of a publisher: publishes records in order, and deletes them.
//!
//! While the broker is unavailable, the batch is retried and everything waits. A record that the broker refuses stays in
//! the store for the next scan, and so do later records with one of its ordering keys. A record also waits for its predecessors
//! (`line.rs`). Records of other shard keys and of releases before 0.4 are not among those. For them, a publisher's own records wait
//! for all that others wrote before it started, so that a restart keeps the order of a key.

use super::{
    Backlog, Shared, TIMEOUT,
    line::Line,
    record::{Origin, Record},
    shards::PAGE,
};
use crate::{Change, GetError, Item, Listed};
use futures_util::future::join_all;
use outrigger_events::{AnyBroker, StoredIn};
use outrigger_kernel::{Deadline, Mono, Wall, markers::Marker, within};
use outrigger_keyspace::{Hold, Space, StoreFault, accepted::continuing};
use outrigger_work::LoopBackoff;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    sync::Arc,
    time::Duration,
};

/// A batch ends with the record that takes it to this many events, or bytes.
const BATCH_EVENTS: usize = 100;
const BATCH_BYTES: usize = 1024 * 1024;
/// After this many failures in a row, about ten seconds, later records join a batch. The relay needs them to tell an outage from an
/// event that the broker will never take.
const EXTENDED_AFTER: u32 = 8;
/// A batch with this many bytes is not extended.
const EXTENDED_BYTES_MAX: usize = 16 * 1024 * 1024;
/// Most keys that a scan sorts at once.
const SORTED_MAX: usize = 10_000;
/// How long the records of a publisher that is not listed are left alone: it may be about to join.
const GRACE: Duration = Duration::from_secs(5);
/// The pause before a scan, if the last one has left something.
const RESCAN_AFTER: Duration = Duration::from_secs(2);
/// The same after a refusal.
const RESCAN_REFUSED_AFTER: Duration = Duration::from_secs(30);
/// The same otherwise.
const SCAN_INTERVAL: Duration = Duration::from_secs(600);
/// The first and the longest pause after a failure.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(100), Duration::from_secs(2));
/// The backoff between looks at the predecessors of waiting records.
const POLLS: LoopBackoff = LoopBackoff::new(Duration::from_millis(1), Duration::from_millis(100));
/// How long a pointer outlasts its record. The etag of a deleted key may be used again, so that must not happen to a busy one.
const POINTER_KEPT: Duration = Duration::from_secs(2);

struct Task<'a> {
    shared: &'a Shared,
    broker: AnyBroker,
    topic: String,
    /// The ordering keys of the records that wait for the next scan.
    blocked: BTreeSet<String>,
    /// The ordering keys of the records that others wrote before this publisher started, and have yet to publish.
    inherited: BTreeSet<String>,
    /// Whether the last scan failed; that is logged once.
    is_scan_failing: bool,
    /// False if the store does not permit a scan. A lost record is then never published, so no other may wait for it.
    may_scan: bool,
    /// The keys that the running scan has found, and whose records it has yet to read.
    unread: VecDeque<String>,
    /// Whether the running scan may find further keys after those.
    may_find_more: bool,
    line: Line,
    polls: LoopBackoff,
    /// The published records that pointers may still name: until when, the key of the pointer, and that of the record.
    published: VecDeque<(Mono, String, String)>,
    /// The changes of published records that their lost shard has not taken yet, by key.
    unstored: BTreeMap<String, Change>,
    /// When the next scan is due, if the last one has found no reason for an earlier one.
    idle_scan_at: Option<Mono>,
    /// When the last scan began, by the registry's clock, if it has looked for the records of others too.
    led_scan_at: Option<Wall>,
}

/// The publisher is closing, and does not wait for a failure to end.
struct GaveUp;

/// What a publisher may leave in the store when it closes.
enum Remainder {
    Nothing,
    Records,
    /// Records that no other publisher can find, since the store permits no scan.
    UnlistedRecords,
}

/// Runs until the publisher is closed.
pub(super) async fn run(
    shared: Arc<Shared>,
    broker: AnyBroker,
    topic: String,
    own_store: Option<Space>,
) {
    let _running = shared.closed.clone().drop_guard();
    if let Some(held) = own_store.filter(|space| space.hold() == Hold::Held)
        && shared.closing.run_until_cancelled(held.until_released()).await.is_none()
    {
        return;
    }

    let remainder = tokio::select! {
        biased;
        never = shared.watch_shards() => match never {},
        never = shared.stay_registered(&topic) => match never {},
        never = shared.register_drains(&topic) => match never {},
        remainder = publish_until_closed(&shared, broker, &topic) => remainder,
    };

    let was_last = shared.leave().await;
    match remainder {
        Remainder::Nothing if was_last => shared.unregister().await,
        Remainder::Nothing => {}
        Remainder::Records => shared.register_at_close(&topic, Some(Duration::ZERO)).await,
        // Starting the app would not publish them.
        Remainder::UnlistedRecords => shared.register_at_close(&topic, None).await,
    }
}

async fn publish_until_closed(shared: &Shared, broker: AnyBroker, topic: &str) -> Remainder {
    loop {
        let mut task = Task {
            shared,
            broker: broker.clone(),
            topic: topic.to_owned(),
            blocked: BTreeSet::new(),
            inherited: BTreeSet::new(),
            is_scan_failing: false,
            may_scan: true,
            unread: VecDeque::new(),
            may_find_more: false,
            line: Line::default(),
            polls: POLLS,
            published: VecDeque::new(),
            unstored: BTreeMap::new(),
            idle_scan_at: None,
            led_scan_at: None,
        };
        tokio::select! {
            biased;
            () = shared.stay_member() => *shared.backlog() = Backlog::new(&*shared.world),
            ended = task.work() => return match ended {
                Ok(()) if task.is_drained() => Remainder::Nothing,
                _ if task.may_scan => Remainder::Records,
                _ => Remainder::UnlistedRecords,
            },
        }
    }
}

impl Task<'_> {
    async fn work(&mut self) -> Result<(), GaveUp> {
        let Shared { world, changed, closing, .. } = self.shared;
        self.first_scan().await?;
        loop {
            let (scan_at, is_behind) = {
                let backlog = self.shared.backlog();
                (backlog.scan_at, backlog.has_overflowed && !backlog.queue.is_empty())
            };
            let wait = scan_at.map_or(SCAN_INTERVAL, |at| at.since(world.mono()));
            if wait.is_zero() && !is_behind && !closing.is_cancelled() {
                drop(self.scan().await?);
            }

            if self.is_drained()
                && let Some(time) = self.led_scan_at.take()
            {
                self.shared.drained_until.send_replace(time);
            }
            self.clean_pointers(world.mono()).await;

            let batch = self.dequeue();
            let had_batch = !batch.is_empty();
            if had_batch || !self.line.is_empty() {
                let has_advanced = self.deliver(batch).await?;
                if has_advanced || had_batch {
                    continue;
                }
            }

            let poll = (!self.line.is_empty()).then(|| self.polls.fail());
            let cleaning = self.published.front().map(|(due, ..)| due.since(world.mono()));
            tokio::select! {
                biased;
                () = closing.cancelled() => break,
                () = changed.notified() => {}
                () = world.sleep(poll.into_iter().chain(cleaning).fold(wait, Duration::min)) => {}
            }
        }
        self.clean_pointers(world.mono().plus(POINTER_KEPT)).await;
        Ok(())
    }

    /// Whatever leaves a record in the store also asks for an early scan.
    fn is_drained(&self) -> bool {
        let is_complete = self.line.is_empty()
            && self.unstored.is_empty()
            && self.shared.lost_shards.borrow().is_empty();
        is_complete
            && self.idle_scan_at.is_some()
            && self.idle_scan_at == self.shared.backlog().scan_at
    }

    /// Removes the published records from their pointers, as far as that is due by `time`.
    async fn clean_pointers(&mut self, time: Mono) {
        let due = self.published.partition_point(|(due, ..)| *due <= time);
        for part in Vec::from_iter(self.published.drain(..due)).chunks(PAGE) {
            let mut gone = BTreeMap::<_, BTreeSet<_>>::new();
            for (_, pointer, record) in part {
                if self.shared.is_lost(pointer) {
                    self.clean_later(pointer, record);
                } else {
                    gone.entry(pointer.clone()).or_default().insert(record.clone());
                }
            }
            for (pointer, records) in self.shared.unpoint(gone).await {
                records.iter().for_each(|record| self.clean_later(&pointer, record));
            }
        }
    }

    fn clean_later(&mut self, pointer: &str, record: &str) {
        let due = self.shared.world.mono().plus(POINTER_KEPT);
        self.published.push_back((due, pointer.to_owned(), record.to_owned()));
    }

    /// Tries until the store is scanned: until then, any event might overtake one that an earlier publisher has left.
    async fn first_scan(&mut self) -> Result<(), GaveUp> {
        let Shared { world, closing, .. } = self.shared;
        let mut backoff = BACKOFF;
        loop {
            let listed = within(&**world, self.deadline(), self.shared.list(None, 1));
            let why = match closing.run_until_cancelled(listed).await {
                None if backoff.failures() == 0 => break,
                None => return Err(GaveUp),
                Some(Ok(Ok(_))) => self.scan().await?.err().map(|error| error.to_string()),
                Some(Ok(Err(error))) => Some(error.to_string()),
                Some(Err(elapsed)) => Some(elapsed.to_string()),
            };
            let Some(why) = why else { break };
            if Marker::Denied.is_in(&why) {
                self.may_scan = false;
                break;
            }
            self.pause(&mut backoff, &why).await?;
        }
        Ok(())
    }

    fn dequeue(&self) -> Vec<Record> {
        let mut backlog = self.shared.backlog();
        let mut batch = Vec::new();
        while !is_full(&batch)
            && let Some(record) = backlog.queue.pop_front()
        {
            backlog.queued_bytes -= record.bytes();
            backlog.known.remove(&record.key);
            batch.push(record);
        }
        batch
    }

    /// Publishes the stored records that are this publisher's concern and that it does not have in memory. The inner error is
    /// why the store could not be read.
    async fn scan(&mut self) -> Result<Result<(), GetError>, GaveUp> {
        let shared = self.shared;
        let started = self.shared.world.wall();
        let newest = {
            let mut backlog = shared.backlog();
            // Records that overflowed are younger than those in the queue, and wait for a later scan.
            backlog.has_overflowed &= !backlog.queue.is_empty();
            backlog.scan_at = None;
            self.led_scan_at =
                if backlog.leads { shared.registry.get().map(Space::now) } else { None };
            if backlog.has_overflowed { Wall(0) } else { Wall(backlog.newest.time_ms) }
        };

        // A shard may be back.
        self.store(Vec::new()).await?;
        let mut after = String::new();
        let outcome = 'scan: loop {
            let (keys, inherited) = match self.find(&after, newest).await {
                Ok(found) => found,
                Err(error) => break Err(error),
            };
            if after.is_empty() {
                self.blocked = BTreeSet::new();
                self.inherited = inherited;
                self.line.rewind();
            }

            self.may_find_more = keys.len() >= SORTED_MAX;
            if let Some(last) = keys.last() {
                after.clone_from(last);
            }

            self.unread = keys.into();
            loop {
                let has_keys = !self.unread.is_empty();
                let batch = match self.read_batch().await {
                    Ok(batch) => batch,
                    Err(error) => break 'scan Err(error),
                };
                if has_keys && shared.closing.is_cancelled() {
                    return Err(GaveUp);
                }
                self.deliver(batch).await?;
                if self.unread.is_empty() {
                    break;
                }
            }

            if !self.may_find_more {
                shared.backlog().left.has_worked_since(started);
                break Ok(());
            }
        };
        self.unread.clear();
        self.may_find_more = false;
        if let Err(error) = &outcome
            && !self.is_scan_failing
        {
            let why = error.to_string();
            let topic = &self.topic;
            tracing::warn!(
                topic,
                why,
                "the store could not be searched for events of transactions"
            );
        }

        self.is_scan_failing = outcome.is_err();
        if shared.backlog().has_overflowed {
            shared.scan_within(Duration::ZERO);
        }

        let is_idle = outcome.is_ok() && shared.backlog().scan_at.is_none();
        shared.scan_within(if outcome.is_ok() { SCAN_INTERVAL } else { RESCAN_AFTER });
        self.idle_scan_at = if is_idle { shared.backlog().scan_at } else { None };
        Ok(outcome)
    }

    /// Reads the next records that the scan has found. After an error, all of them are still unread.
    async fn read_batch(&mut self) -> Result<Vec<Record>, GetError> {
        let mut batch = Vec::new();
        let mut count = 0;
        while !is_full(&batch)
            && !self.shared.closing.is_cancelled()
            && let Some(key) = self.unread.get(count).cloned()
        {
            count += 1;
            if !self.unstored.contains_key(&key) {
                let item = self.shared.get_many(std::slice::from_ref(&key)).await?.pop().flatten();
                batch.extend(item.and_then(|item| self.read(key, item)));
            }
        }
        self.unread.drain(..count);
        Ok(batch)
    }

    /// Appends the records whose turn would come after `batch`, unless that has enough.
    async fn extend(&mut self, batch: &mut Vec<Record>) {
        let bytes: usize = batch.iter().map(Record::bytes).sum();
        if batch.len() >= BATCH_EVENTS || bytes >= EXTENDED_BYTES_MAX {
            return;
        }
        let next = if self.unread.is_empty() && !self.may_find_more {
            self.dequeue()
        } else {
            // The scan meets a lasting error too, and reports it.
            self.read_batch().await.unwrap_or_default()
        };
        batch.extend(self.line_up(next).await);
    }

    /// Decrypts and parses a record. One that cannot be decrypted stays in the store.
    fn read(&self, key: String, item: Item) -> Option<Record> {
        match self.shared.encryption.decrypt(item) {
            Ok(item) => Record::read(key, &item.data),
            Err(error) => {
                self.leave(&key, "cannot be decrypted", &error);
                None
            }
        }
    }

    /// Reports that the record `key` stays in the store until the next scan.
    fn leave(&self, key: &str, what: &str, error: &dyn std::fmt::Display) {
        let shared = self.shared;
        let topic = &self.topic;
        tracing::error!(topic, key, %error, "the events of a transaction {what}; they stay under this key of the state store");
        let cause = format!("the events under the key {key} {what}: {error}");
        shared.backlog().left.fail(shared.world.wall(), cause);
        shared.scan_within(RESCAN_REFUSED_AFTER);
    }

    /// The first keys after `after` of own records up to the time `newest`, and of orphans if this publisher leads.
    /// Also returns the ordering keys of the other records that are older than this publisher.
    async fn find(
        &self,
        after: &str,
        newest: Wall,
    ) -> Result<(Vec<String>, BTreeSet<String>), GetError> {
        let world = &self.shared.world;
        let (id, started) = {
            let backlog = self.shared.backlog();
            (backlog.id, backlog.started)
        };
        let mut found = BTreeMap::new();
        let mut inherited = BTreeSet::new();
        let mut next = None;
        let mut chained = BTreeSet::new();
        let members = self.shared.known_members().await?;
        loop {
            let page = self.shared.list(next.as_deref(), PAGE).await?;
            for Listed { key, item } in page.entries.into_iter().filter(|entry| *entry.key > *after)
            {
                let Some(Origin { time, publisher: owner, has_scope }) = self.shared.origin(&key)
                else {
                    continue;
                };
                let record = || {
                    let item = self.shared.encryption.decrypt(item.clone()).ok()?;
                    Record::read(key.clone(), &item.data)
                };

                // It is left to the component with that topic. If none takes it, the topic was changed.
                if !has_scope
                    && world.wall().since(started) < SCAN_INTERVAL
                    && record().is_some_and(|record| record.names_other_topic(&self.topic))
                {
                    continue;
                }
                let is_own = owner == id && !self.shared.backlog().known.contains(&key);
                let is_orphan = members.is_led_by(id) && !members.has(owner);

                // A record from the future was written before a wrong clock was corrected.
                let is_recent = world.wall().distance(time) < GRACE;
                if is_own && time <= newest || is_orphan && !is_recent {
                    found.insert(key, owner);
                } else {
                    if owner != id
                        && (time <= started || time > world.wall().plus(GRACE))
                        && inherited.len() < SORTED_MAX
                        && let Some(record) = record()
                    {
                        // With a clock that is behind, it only seems older. It and its predecessor would wait for each other.
                        let keys = if record
                            .links
                            .after
                            .iter()
                            .any(|predecessor| self.is_own(predecessor))
                        {
                            &mut chained
                        } else {
                            &mut inherited
                        };
                        keys.extend(record.ordering_keys().cloned());
                    }
                    if is_orphan {
                        self.shared.scan_within(RESCAN_AFTER);
                    }
                }

                if found.len() > SORTED_MAX {
                    found.pop_last();
                }
            }

            next = page.next;
            if next.is_none() {
                break;
            }
        }

        // A publisher may have joined while a large store was listed.
        let members = self.shared.known_members().await?;
        let count = found.len();
        found.retain(|_, owner| *owner == id || !members.has(*owner));
        if found.len() < count || !inherited.is_empty() {
            self.shared.scan_within(RESCAN_AFTER);
        }
        Ok((found.into_keys().collect(), &inherited - &chained))
    }

    /// Adds `batch` to the line, and returns the records whose turn it is.
    async fn line_up(&mut self, mut batch: Vec<Record>) -> Vec<Record> {
        if self.may_scan {
            self.line.add(self.shared, batch);
            batch = self.line.take_ready(self.shared).await;
            if self.line.trim(self.shared) {
                self.shared.scan_within(RESCAN_AFTER);
            }
        }
        batch
    }

    /// Adds `batch` to the line, and publishes the records whose turn it is. Returns whether there were any.
    async fn deliver(&mut self, batch: Vec<Record>) -> Result<bool, GaveUp> {
        let batch = self.line_up(batch).await;
        let has_any = !batch.is_empty();
        if has_any {
            self.polls.reset();
        }
        continuing(self.publish(batch)).await?;
        Ok(has_any)
    }

    /// Publishes the events of `batch` that need not wait, until the broker has accepted or refused each.
    async fn publish(&mut self, mut batch: Vec<Record>) -> Result<(), GaveUp> {
        // Without scans, nobody would find the records that a stop leaves during this wait.
        if self.may_scan && !batch.is_empty() && self.broker.awaits_subscribers() {
            let subscribed = self.broker.until_subscribed();
            self.shared.closing.run_until_cancelled(subscribed).await.ok_or(GaveUp)?;
        }

        let mut backoff = BACKOFF;
        loop {
            self.until_member().await?;
            batch.retain(|record| {
                let is_blocked = self.is_blocked(record);
                if is_blocked {
                    self.postpone(record);
                }
                !is_blocked
            });

            let events: Vec<_> = batch.iter().flat_map(|record| record.events.clone()).collect();
            let mut results =
                self.broker.relay(&self.topic, &events, StoredIn::OtherSystem).await.into_iter();
            let mut changes = Vec::new();
            let mut failure = None;
            batch.retain_mut(|record| {
                let count = record.events.len();
                let mut error = None;
                record.events.retain(|_| {
                    let Some(Err(failure)) = results.next() else { return false };
                    error = Some(failure);
                    true
                });
                if record.events.len() < count || count == 0 {
                    changes.push(record.change());
                }

                let Some(error) = error else {
                    record
                        .links
                        .pointers
                        .iter()
                        .for_each(|pointer| self.clean_later(pointer, &record.key));
                    return false;
                };
                if !error.is_refusal() {
                    failure = Some(error);
                    return true;
                }

                self.leave(&record.key, "were refused", &error);
                self.postpone(record);
                false
            });
            self.store(changes).await?;

            let Some(failure) = failure else {
                self.shared.backlog().failing.has_worked_since(self.shared.world.wall());
                return Ok(());
            };
            self.pause(&mut backoff, &failure).await?;
            if backoff.failures() >= EXTENDED_AFTER {
                self.extend(&mut batch).await;
            }
        }
    }

    /// Waits while the others may be taking over this publisher's records.
    async fn until_member(&self) -> Result<(), GaveUp> {
        let Shared { world, closing, changed, .. } = self.shared;
        while !self.shared.are_members_lost()
            && self.shared.backlog().member_until.is_some_and(|until| until <= world.mono())
        {
            closing.run_until_cancelled(changed.notified()).await.ok_or(GaveUp)?;
        }
        Ok(())
    }

    /// Leaves `record`, and the later ones with its ordering keys, to the next scan.
    fn postpone(&mut self, record: &Record) {
        self.blocked.extend(record.ordering_keys().cloned());
        self.shared.scan_within(RESCAN_REFUSED_AFTER);
    }

    fn is_own(&self, key: &str) -> bool {
        self.shared.origin(key).is_some_and(|origin| origin.publisher == self.shared.id())
    }

    fn is_blocked(&self, record: &Record) -> bool {
        let waits = |key| {
            self.blocked.contains(key) || self.inherited.contains(key) && self.is_own(&record.key)
        };
        record.ordering_keys().any(waits)
    }

    /// Tries until the changes of the records are stored, since an event that stays would be published again.
    /// Those of a lost shard are kept for later.
    async fn store(&mut self, changes: Vec<Change>) -> Result<(), GaveUp> {
        let shared = self.shared;
        let mut backoff = BACKOFF;
        self.unstored.extend(changes.into_iter().map(|change| (change.key().to_owned(), change)));

        let apply = |change: Change| async move {
            let key = change.key().to_owned();
            let mut changes = vec![change];
            shared
                .encryption
                .encrypt(&mut changes)
                .map_err(|error| StoreFault::Unavailable(error.to_string()))?;
            shared.apply(changes).await.map(|()| key)
        };
        loop {
            let due = Vec::from_iter(
                self.unstored.values().filter(|change| !shared.is_lost(change.key())).cloned(),
            );
            let results =
                within(&*shared.world, self.deadline(), join_all(due.into_iter().map(apply))).await;
            let mut failure = None;
            for result in results.unwrap_or_else(|_| vec![Err(StoreFault::Elapsed.into())]) {
                match result {
                    Ok(key) => drop(self.unstored.remove(&key)),
                    Err(error) => failure = Some(error),
                }
            }
            let Some(failure) = failure else { return Ok(()) };
            self.pause(&mut backoff, &failure).await?;
        }
    }

    /// Waits after one more failure, and logs the first.
    async fn pause(
        &self,
        backoff: &mut LoopBackoff,
        why: &(dyn std::fmt::Display + Sync),
    ) -> Result<(), GaveUp> {
        let Shared { world, closing, .. } = self.shared;
        let topic = &self.topic;
        self.shared.backlog().failing.fail(world.wall(), why.to_string());
        if backoff.failures() == 0 {
            tracing::warn!(topic, %why, "events of transactions wait: they could not be published yet");
        }
        closing.run_until_cancelled(backoff.wait(&**world)).await.ok_or(GaveUp)
    }

    fn deadline(&self) -> Deadline {
        Deadline::after(&*self.shared.world, TIMEOUT)
    }
}

fn is_full(batch: &[Record]) -> bool {
    batch.iter().map(|record| record.events.len()).sum::<usize>() >= BATCH_EVENTS
        || batch.iter().map(Record::bytes).sum::<usize>() >= BATCH_BYTES
}
