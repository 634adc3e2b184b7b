//! Delayed messages: they wait in a table ordered by time, and one commit moves them on when they are due: into their
//! topics, or into the queue for an external broker (`relay/outgoing.rs`).
//!
//! Every process that has the broker open sleeps until the first message is due. When several wake, their commits
//! conflict, and the later ones find nothing left to move.
//!
//! Moving takes a moment, in which a publish could overtake a message of its key that is due. So a publish with a key
//! first waits until the due messages have gone ([`Delayed::catch_up`]).

use crate::{
    limits::COMMIT_WITHIN,
    message::NewMessage,
    tables::{LATER, Later, Message, OUTGOING, outgoing_of_key},
    writes::referrers,
};
use futures_util::future::try_join_all;
use outrigger_kernel::{Deadline, Wall, sandbox::sleep_until_due, within};
use outrigger_keyspace::{
    Direction, KeyRange, Level, Record, Space, Stamp, StoreFault, TransactError, Tx, Write,
    accepted::continuing,
};
use outrigger_work::{Limit, Scan, TimeUnit, Timers, planted::Bug, until_done};
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::watch;

/// The messages that are moved, or published, at once.
pub(crate) const BATCH: Limit = Limit { rows: 1_000, bytes: 1024 * 1024 };
/// How long a publish waits for due messages.
const CATCH_UP_MAX: Duration = Duration::from_secs(1);
/// How soon all processes have seen a new delayed message.
const NOTICED_WITHIN: Duration = Duration::from_millis(50);
/// The longest sleep, since the wall clock may be changed meanwhile.
const SLEEP_MAX: Duration = Duration::from_secs(60);
/// How long a due message that may be of any namespace is left to the default one.
const ADOPTED_AFTER: Duration = Duration::from_secs(2);
/// How often such messages are looked for.
const ADOPTION_INTERVAL: Duration = Duration::from_secs(10);
const NEVER: Wall = Wall(u64::MAX);

/// Counts the delay of the messages that were published after `latest` from now. One whose metadata `has_date` keeps that.
pub(crate) async fn repair_times(
    space: &Space,
    latest: Wall,
    has_date: fn(&std::collections::BTreeMap<String, String>) -> bool,
) -> Result<u64, StoreFault> {
    let message_of =
        |later: &Later| Message::decode_record(later.message.clone()).unwrap_or_default();
    let repair = |tx: &Tx, key: &(String, u64, Stamp), later: Later| {
        let (broker, due_ms, stamp) = key.clone();
        let mut message = message_of(&later);
        let now = space.now();
        let delay = Wall(due_ms).since(Wall(message.published_at_ms));
        let due = if has_date(&message.metadata) { Wall(due_ms) } else { now.plus(delay) };
        message.published_at_ms = now.0;
        let value = Later { message: message.encode_record(), ..later }.encode_record();
        let moved =
            [Write::Put { key: LATER.key(&(broker, due.0, stamp)), value, expires_at: None }];
        let referrers = referrers(&moved);
        tx.delete(&LATER, key);
        moved.into_iter().chain(referrers).for_each(|write| tx.write(write));
    };

    outrigger_work::rewrite(
        space,
        &LATER,
        |later| message_of(later).published_at_ms > latest.0,
        repair,
    )
    .await
}

/// The delayed messages of one broker.
pub(crate) struct Delayed {
    pub(crate) space: Space,
    /// The broker's name, unique in this store.
    pub(crate) name: String,
    /// When the first message is due, as last seen; `None` before the first look. Until then a publish need not look
    /// for due messages.
    first_due: watch::Sender<Option<Wall>>,
}

impl Delayed {
    pub(crate) fn new(space: Space, name: &str) -> Self {
        Self { space, name: name.to_owned(), first_due: watch::Sender::default() }
    }

    /// Whether any message is delayed, or is due and waits for an external broker.
    pub(crate) async fn has_messages(&self) -> Result<bool, StoreFault> {
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let name = (self.name.clone(),);
        for range in [LATER.range(&name), OUTGOING.range(&name)] {
            if !snapshot.scan(&range, 1, Direction::Forward).await?.entries.is_empty() {
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Moves due messages until it is stopped. `writes` stores a batch of them, each with its topic, in their next place.
    pub(crate) async fn run(&self, writes: impl Fn(Vec<(String, Message)>) -> Vec<Write>) {
        let moving = async {
            let world = &**self.space.world();
            let prefix = (self.name.clone(),);
            let mut timers = Timers::new(&self.space, &LATER, &prefix, TimeUnit::Millis);
            loop {
                timers.due(Limit { rows: 1, ..BATCH }, |_| false).await;
                let moved = || async {
                    let deadline = Deadline::after(world, COMMIT_WITHIN);
                    let moving = continuing(
                        self.space.transact(deadline, |tx| self.move_batch(tx, &writes)),
                    );
                    moving.await.map_err(TransactError::into_error)
                };
                until_done(world, "delayed messages", moved).await;
            }
        };
        futures_util::future::join(moving, self.follow_first_due()).await;
    }

    async fn move_batch(
        &self,
        tx: Tx,
        writes: &impl Fn(Vec<(String, Message)>) -> Vec<Write>,
    ) -> Result<(), TransactError<StoreFault>> {
        let mut due = self.due(self.space.world().wall());
        let page = tx.scan(&due, BATCH.rows, Direction::Forward).await?;
        let mut batch = Vec::new();
        let mut bytes = 0;
        for entry in page.entries {
            if bytes > BATCH.bytes {
                break;
            }
            bytes += entry.key.len() + entry.value.bytes.len();
            due.end = Some(due.after(&entry.key).start);

            let Later { topic, message, .. } = Later::decode_record(entry.value.bytes)?;
            match Message::decode_record(message) {
                Ok(message) => batch.push((topic, message)),
                Err(_) => {
                    let broker = &self.name;
                    tracing::error!(broker, topic, "a delayed message cannot be read, and is lost");
                }
            }
        }

        if bytes > 0 {
            writes(batch).into_iter().for_each(|write| tx.write(write));
            tx.write(Write::DeleteRange { range: due });
        }
        Ok(())
    }

    /// Takes over the overdue messages under the name `unscoped` that may be of any namespace, until it is stopped.
    pub(crate) async fn adopt(&self, unscoped: &str) {
        let from = Self::new(self.space.clone(), unscoped);
        let world = &**self.space.world();
        loop {
            let pause = until_done(world, "delayed messages", || {
                self.adopt_overdue(&from, |later| !later.is_scoped)
            })
            .await;
            world.sleep(pause).await;
        }
    }

    /// Returns how long it is until the next look.
    pub(crate) async fn adopt_overdue(
        &self,
        from: &Self,
        is_wanted: impl Fn(&Later) -> bool,
    ) -> Result<Duration, StoreFault> {
        let world = &**self.space.world();
        let mut left = from.due(world.wall().plus(ADOPTION_INTERVAL));
        loop {
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let rows = Scan::new(&*snapshot, &LATER, left.clone()).limit(BATCH).rows().await?;
            drop(snapshot);
            let Some(last) = rows.last() else { return Ok(ADOPTION_INTERVAL) };
            left = left.after(&last.stored_key);

            let now = world.wall();
            let wait = |due_ms| Wall(due_ms).plus(ADOPTED_AFTER).since(now);
            let wanted = rows.iter().filter(|row| is_wanted(&row.value));
            let (overdue, coming): (Vec<_>, Vec<_>) =
                wanted.partition(|row| wait(row.key.1).is_zero());
            let take = async |tx: Tx| {
                for row in &overdue {
                    let stored: Result<_, TransactError<StoreFault>> =
                        tx.get(&LATER, &row.key).await;
                    if stored?.is_some() {
                        let key = LATER.key(&(self.name.clone(), row.key.1, row.key.2));
                        tx.write(Write::Put {
                            key,
                            value: row.value.encode_record(),
                            expires_at: None,
                        });
                        tx.write(Write::Delete { key: row.stored_key.clone() });
                    }
                }
                Ok::<_, TransactError<StoreFault>>(())
            };

            if !overdue.is_empty() {
                let taken =
                    continuing(self.space.transact(Deadline::after(world, COMMIT_WITHIN), take))
                        .await;
                taken.map_err(TransactError::into_error)?;
            }

            if let Some(next) = coming.first() {
                return Ok(wait(next.key.1));
            }
        }
    }

    async fn follow_first_due(&self) {
        let prefix = (self.name.clone(),);
        let later = LATER.range(&prefix);
        let outgoing = OUTGOING.range(&prefix);
        let mut changes = [&later, &outgoing].map(|range| self.space.watch(range.clone()));
        let first_due = || async {
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            if !snapshot.scan(&outgoing, 1, Direction::Forward).await?.entries.is_empty() {
                return Ok::<_, StoreFault>(Wall(0));
            }
            let page = snapshot.scan(&later, 1, Direction::Forward).await?;
            let first = page.entries.first().map(|first| LATER.decode_key(&first.key));
            Ok(first.transpose()?.map_or(NEVER, |(_, due_ms, _)| Wall(due_ms)))
        };

        loop {
            let due = until_done(&**self.space.world(), "delayed messages", first_due).await;
            self.first_due.send_replace(Some(due));
            let [later, outgoing] = &mut changes;
            tokio::select! {
                biased;
                _ = later.changed() => {}
                _ = outgoing.changed() => {}
            }
        }
    }

    /// Waits until a message is due within `lead`, or with `is_any` false until none is.
    pub(crate) async fn until_due_within(&self, lead: Duration, is_any: bool) {
        let world = self.space.world();
        let mut changes = self.first_due.subscribe();
        loop {
            let due = changes.borrow_and_update().unwrap_or(NEVER);
            let wait = due.since(world.wall()).saturating_sub(lead);
            if wait.is_zero() == is_any {
                return;
            }
            tokio::select! {
                biased;
                _ = changes.changed() => {}
                () = sleep_until_due(&**world, wait, SLEEP_MAX), if is_any && due != NEVER => {}
            }
        }
    }

    /// Whether publishing `messages` at `now` could overtake a delayed message, and so needs [`Delayed::catch_up`].
    pub(crate) fn may_overtake(&self, messages: &[NewMessage], now: Wall) -> bool {
        let is_any_due = || self.first_due.borrow().is_none_or(|due| due <= now);
        // One whose own time has passed always looks: others with that time may have been stored just now.
        let overtakes =
            |message: &NewMessage| message.not_before.map_or_else(is_any_due, |due| due <= now);
        messages.iter().any(|message| !message.key.is_empty() && overtakes(message))
            && !Bug::OvertakeDelayed.is_planted()
    }

    /// Waits until the messages that are due at `now` are no longer ahead of `messages`. Returns false if that takes too
    /// long; those that have a key and a time of their own must then [queue behind them](is_delayed).
    pub(crate) async fn catch_up(&self, topic: &str, messages: &[NewMessage], now: Wall) -> bool {
        let keys: BTreeSet<&str> = messages.iter().map(|message| &*message.key).collect();
        let queue = |key: &str| KeyRange::prefix(outgoing_of_key(&self.name, topic, key));
        let queues: Vec<_> = keys.into_iter().filter(|key| !key.is_empty()).map(queue).collect();
        let outgoing = OUTGOING.range(&(self.name.clone(), topic.to_owned()));
        let waiting = async {
            let due = self.due(now);
            self.until_empty(&due, std::slice::from_ref(&due)).await?;
            self.until_empty(&outgoing, &queues).await
        };
        let world = &**self.space.world();
        matches!(within(world, Deadline::after(world, CATCH_UP_MAX), waiting).await, Ok(Ok(())))
    }

    /// The due times of those `messages` that have a key and are delayed.
    pub(crate) fn dues_with_keys(&self, messages: &[NewMessage]) -> Vec<Wall> {
        let dues = messages
            .iter()
            .filter(|message| !message.key.is_empty())
            .filter_map(|message| message.not_before);
        dues.filter(|due| *due > self.space.world().wall()).collect()
    }

    /// After messages with these due times were stored: waits until those have been moved that are due before all
    /// processes have seen them. Otherwise the next publish could overtake them.
    pub(crate) async fn settle(&self, topic: &str, dues: Vec<Wall>) {
        let noticed = self.space.world().wall().plus(NOTICED_WITHIN);
        if let Some(due) = dues.into_iter().filter(|due| *due <= noticed).max() {
            self.catch_up(topic, &[], due).await;
        }
    }

    /// Waits until the `parts` of `range` have no rows.
    async fn until_empty(&self, range: &KeyRange, parts: &[KeyRange]) -> Result<(), StoreFault> {
        let mut changes = self.space.watch(range.clone());
        loop {
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let is_empty = async |range: &KeyRange| {
                let page = snapshot.scan(range, 1, Direction::Forward).await;
                page.map(|page| page.entries.is_empty())
            };
            if is_empty(range).await?
                || !try_join_all(parts.iter().map(&is_empty)).await?.contains(&false)
            {
                return Ok(());
            }
            drop(snapshot);
            changes.changed().await;
        }
    }

    /// The messages that are due at `now`.
    fn due(&self, now: Wall) -> KeyRange {
        let start = LATER.start_with(&(self.name.clone(),));
        KeyRange::new(start, LATER.start_with(&(self.name.clone(), now.0.saturating_add(1))))
    }
}

/// Whether `message` is stored as a delayed one at `now`. `is_behind` says that due messages still wait.
pub(crate) fn is_delayed(message: &NewMessage, now: Wall, is_behind: bool) -> bool {
    message.not_before.is_some_and(|due| due > now || is_behind && !message.key.is_empty())
}
