//! The task of a publisher: publishes records in order, and deletes them.
//!
//! While the broker is unavailable, the batch is retried and everything waits. A record that the broker refuses stays in
//! the store for the next scan, and so do later records with one of its ordering keys. A publisher's own records also
//! wait for those that others wrote before it started, so that a restart keeps the order of a key.

use super::{
    Backlog, Shared, TIMEOUT,
    record::{Origin, Record},
};
use crate::{Change, DENIED, Item, Listed};
use futures_util::future::join_all;
use outrigger_events::{AnyBroker, forward};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_resilience::Backoff;
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
    time::Duration,
};

/// A batch ends with the record that takes it to this many events, or bytes.
const BATCH: (usize, usize) = (100, 1024 * 1024);
/// Most keys that a scan sorts at once.
const SORTED_MAX: usize = 10_000;
/// How many keys are listed at once.
const PAGE: usize = 100;
/// How long the records of a publisher that is not listed are left alone: it may be about to join.
const GRACE: Duration = Duration::from_secs(5);
/// The pause before a scan: after one that left something, after a refusal, and otherwise.
const SCAN_PAUSES: (Duration, Duration, Duration) =
    (Duration::from_secs(2), Duration::from_secs(30), Duration::from_secs(600));
/// The first and the longest pause after a failure.
const PAUSES: (Duration, Duration) = (Duration::from_millis(100), Duration::from_secs(2));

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
}

/// The publisher is closing, and does not wait for a failure to end.
struct GaveUp;

/// Runs until the publisher is closed.
pub(super) async fn run(shared: Arc<Shared>, broker: AnyBroker, topic: String) {
    let _running = shared.closed.clone().drop_guard();
    let shared = &*shared;
    loop {
        let (broker, topic, blocked, inherited) =
            (broker.clone(), topic.clone(), BTreeSet::new(), BTreeSet::new());
        let mut task = Task { shared, broker, topic, blocked, inherited, is_scan_failing: false };
        tokio::select! {
            biased;
            () = shared.stay_member() => *shared.backlog() = Backlog::new(&*shared.world),
            _ = task.work() => break,
        }
    }
    shared.leave().await;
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
            let wait = scan_at.map_or(SCAN_PAUSES.2, |at| at.since(world.mono()));
            if wait.is_zero() && !is_behind && !closing.is_cancelled() {
                drop(self.scan().await?);
            }
            let batch = self.dequeue();
            if !batch.is_empty() {
                self.deliver(batch).await?;
                continue;
            }
            tokio::select! {
                biased;
                () = closing.cancelled() => return Ok(()),
                () = changed.notified() => {}
                () = world.sleep(wait) => {}
            }
        }
    }

    /// Tries until the store is scanned: until then, any event might overtake one that an earlier publisher has left.
    async fn first_scan(&mut self) -> Result<(), GaveUp> {
        let (Shared { store, prefix, world, closing, .. }, mut failures) = (self.shared, 0);
        while store.can_list() {
            let listed = within(&**world, self.deadline(), store.list(prefix, None, 1));
            let why = match closing.run_until_cancelled(listed).await {
                None if failures == 0 => break,
                None => return Err(GaveUp),
                Some(Ok(Ok(_))) => self.scan().await?.err(),
                Some(Ok(Err(error))) => Some(error.to_string()),
                Some(Err(elapsed)) => Some(elapsed.to_string()),
            };
            let Some(why) = why.filter(|why| !why.contains(DENIED)) else { break };
            self.pause(&mut failures, &why).await?;
        }
        Ok(())
    }

    fn dequeue(&self) -> Vec<Record> {
        let (mut backlog, mut batch) = (self.shared.backlog(), Vec::new());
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
    async fn scan(&mut self) -> Result<Result<(), String>, GaveUp> {
        let (shared, started) = (self.shared, self.shared.world.wall());
        let newest = {
            let mut backlog = shared.backlog();
            // Records that overflowed are younger than those in the queue, and wait for a later scan.
            backlog.has_overflowed &= !backlog.queue.is_empty();
            backlog.scan_at = None;
            if backlog.has_overflowed { Wall(0) } else { Wall(backlog.newest.0) }
        };
        let mut after = String::new();
        let outcome = 'scan: loop {
            let (keys, inherited) = match self.find(&after, newest).await {
                Ok(found) => found,
                Err(why) => break Err(why),
            };
            if after.is_empty() {
                (self.blocked, self.inherited) = (BTreeSet::new(), inherited);
            }
            let (is_all, mut batch) = (keys.len() < SORTED_MAX, Vec::new());
            for key in keys {
                after.clone_from(&key);
                match shared.store.get_many(std::slice::from_ref(&key)).await {
                    Ok(mut found) => {
                        let item = found.pop().flatten();
                        batch.extend(item.and_then(|item| self.read(key, item)));
                    }
                    Err(error) => break 'scan Err(error.to_string()),
                }
                if is_full(&batch) {
                    self.deliver(std::mem::take(&mut batch)).await?;
                }
                if shared.closing.is_cancelled() {
                    return Err(GaveUp);
                }
            }
            self.deliver(batch).await?;
            if is_all {
                shared.backlog().left.has_worked_since(started);
                break Ok(());
            }
        };
        if let (Err(why), false) = (&outcome, self.is_scan_failing) {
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
        shared.scan_within(if outcome.is_ok() { SCAN_PAUSES.2 } else { SCAN_PAUSES.0 });
        Ok(outcome)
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
        let (shared, topic) = (self.shared, &self.topic);
        tracing::error!(topic, key, %error, "the events of a transaction {what}; they stay under this key of the state store");
        let cause = format!("the events under the key {key} {what}: {error}");
        shared.backlog().left.fail(shared.world.wall(), cause);
        shared.scan_within(SCAN_PAUSES.1);
    }

    /// The first keys after `after` of own records up to the time `newest`, and of orphans if this publisher leads.
    /// Also returns the ordering keys of the other records that are older than this publisher.
    async fn find(
        &self,
        after: &str,
        newest: Wall,
    ) -> Result<(Vec<String>, BTreeSet<String>), String> {
        let Shared { store, prefix, world, .. } = self.shared;
        let (id, started) = {
            let backlog = self.shared.backlog();
            (backlog.id, backlog.started)
        };
        let (mut found, mut inherited, mut next) = (BTreeMap::new(), BTreeSet::new(), None);
        let (members, _) = self.shared.members().await?;
        loop {
            let page = store.list(prefix, next.as_deref(), PAGE).await;
            let page = page.map_err(|error| error.to_string())?;
            for Listed { key, item } in page.entries.into_iter().filter(|one| *one.key > *after) {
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
                    && world.wall().since(started) < SCAN_PAUSES.2
                    && record().is_some_and(|record| record.names_other_topic(&self.topic))
                {
                    continue;
                }
                let is_own = owner == id && !self.shared.backlog().known.contains(&key);
                let is_orphan = members.is_led_by(id) && !members.has(owner);
                if is_own && time <= newest || is_orphan && world.wall().since(time) >= GRACE {
                    found.insert(key, owner);
                } else {
                    if owner != id && time <= started && inherited.len() < SORTED_MAX {
                        inherited.extend(record().iter().flat_map(Record::ordering_keys).cloned());
                    }
                    if is_orphan {
                        self.shared.scan_within(SCAN_PAUSES.0);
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
        let ((members, _), count) = (self.shared.members().await?, found.len());
        found.retain(|_, owner| *owner == id || !members.has(*owner));
        if found.len() < count || !inherited.is_empty() {
            self.shared.scan_within(SCAN_PAUSES.0);
        }
        Ok((found.into_keys().collect(), inherited))
    }

    /// Publishes the events of `batch` that need not wait, until the broker has accepted or refused each.
    async fn deliver(&mut self, mut batch: Vec<Record>) -> Result<(), GaveUp> {
        let mut failures = 0;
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
            let send = |events| self.broker.publish_stored(&self.topic, events, self.deadline());
            let mut results = forward(&events, send).await.into_iter();
            let (mut changes, mut failure) = (Vec::new(), None);
            batch.retain_mut(|record| {
                let (count, mut error) = (record.events.len(), None);
                record.events.retain(|_| {
                    results.next().and_then(Result::err).map(|it| error = Some(it)).is_some()
                });
                changes
                    .extend((record.events.len() < count || count == 0).then(|| record.change()));
                let Some(error) = error else { return false };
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
            self.pause(&mut failures, &failure).await?;
        }
    }

    /// Waits while the others may be taking over this publisher's records.
    async fn until_member(&self) -> Result<(), GaveUp> {
        let Shared { world, closing, changed, .. } = self.shared;
        while self.shared.backlog().member_until.is_some_and(|until| until <= world.mono()) {
            closing.run_until_cancelled(changed.notified()).await.ok_or(GaveUp)?;
        }
        Ok(())
    }

    /// Leaves `record`, and the later ones with its ordering keys, to the next scan.
    fn postpone(&mut self, record: &Record) {
        self.blocked.extend(record.ordering_keys().cloned());
        self.shared.scan_within(SCAN_PAUSES.1);
    }

    fn is_blocked(&self, record: &Record) -> bool {
        let is_own =
            || self.shared.origin(&record.key).is_some_and(|it| it.publisher == self.shared.id());
        let waits = |key| self.blocked.contains(key) || self.inherited.contains(key) && is_own();
        record.ordering_keys().any(waits)
    }

    /// Tries until the changes of the records are stored, since an event that stays would be published again.
    async fn store(&self, changes: Vec<Change>) -> Result<(), GaveUp> {
        let (Shared { store, encryption, world, .. }, mut failures) = (self.shared, 0);
        let apply = |change: &Change| {
            let mut changes = vec![change.clone()];
            async move {
                encryption.encrypt(&mut changes).map_err(|error| error.to_string())?;
                store.apply(changes, self.deadline()).await.map_err(|error| error.to_string())
            }
        };
        loop {
            let stored = within(&**world, self.deadline(), join_all(changes.iter().map(apply)));
            let why = match stored.await.map(|all| all.into_iter().collect::<Result<(), _>>()) {
                Ok(Ok(())) => return Ok(()),
                Ok(Err(why)) => why,
                Err(elapsed) => elapsed.to_string(),
            };
            self.pause(&mut failures, &why).await?;
        }
    }

    /// Waits after one more failure, and logs the first.
    async fn pause(
        &self,
        failures: &mut u32,
        why: &(dyn std::fmt::Display + Sync),
    ) -> Result<(), GaveUp> {
        let (Shared { world, closing, .. }, topic) = (self.shared, &self.topic);
        *failures = failures.saturating_add(1);
        self.shared.backlog().failing.fail(world.wall(), why.to_string());
        if *failures == 1 {
            tracing::warn!(topic, %why, "events of transactions wait: they could not be published yet");
        }
        let pause = Backoff::exponential(PAUSES.0, PAUSES.1).delay(*failures, world.random());
        closing.run_until_cancelled(world.sleep(pause)).await.ok_or(GaveUp)
    }

    fn deadline(&self) -> Deadline {
        Deadline::after(&*self.shared.world, TIMEOUT)
    }
}

fn is_full(batch: &[Record]) -> bool {
    batch.iter().map(|record| record.events.len()).sum::<usize>() >= BATCH.0
        || batch.iter().map(Record::bytes).sum::<usize>() >= BATCH.1
}
