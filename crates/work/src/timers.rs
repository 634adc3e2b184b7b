//! Durable timers: the rows of a table whose keys are a prefix, a due time, and then any parts.
//!
//! A block sets a timer by writing its row, and ends or postpones it in the commit that records the outcome; an attempt
//! count belongs in that commit too. So a timer is due until that commit, whichever process crashes.

use crate::{Limit, Row, Scan, until_done};
use bytes::Bytes;
use outrigger_kernel::{Deadline, sandbox::sleep_until_due};
use outrigger_keyspace::{
    Direction, KeyRange, KeyReader, KeyTuple, Level, Record, Snapshot, Space, StoreFault, Table,
    Watch,
};
use std::{fmt, time::Duration};

/// The longest sleep before a timer, since the store's time may step meanwhile, as after a suspend.
const SLEEP_MAX: Duration = Duration::from_secs(60);

/// The unit of a table's due times, which count from 1970.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TimeUnit {
    /// Milliseconds.
    Millis = 1_000,
    /// Microseconds.
    Micros = 1,
}

/// Waits for the timers under one prefix. While there is none, nothing runs.
pub struct Timers<K: 'static, V: 'static> {
    space: Space,
    table: &'static Table<K, V>,
    range: KeyRange,
    unit: TimeUnit,
    changes: Watch,
    /// When [`Timers::newly_due`] starts over, and the key of the last timer that it has returned.
    cursor: Option<(Deadline, Bytes)>,
}

/// What a look at the timers found.
struct DueTimers<K, V> {
    due: Vec<Row<K, V>>,
    /// If none is due, the time until the first one is.
    wait: Option<Duration>,
}

impl<K: KeyTuple, V: Record> Timers<K, V> {
    /// The timers of `table` whose keys begin with `prefix`. The next part of the key is the due time, a `u64`.
    #[must_use]
    pub fn new(
        space: &Space,
        table: &'static Table<K, V>,
        prefix: &impl KeyTuple,
        unit: TimeUnit,
    ) -> Self {
        let range = table.range(prefix);
        let changes = space.watch(range.clone());
        Self { space: space.clone(), table, range, unit, changes, cursor: None }
    }

    /// Waits until timers are due, and returns the earliest within `limit`. It passes over those for which `is_busy`
    /// holds, such as timers whose work is in flight. Store errors are logged and retried. Cancel-safe.
    pub async fn due(&mut self, limit: Limit, is_busy: impl Fn(&K) -> bool) -> Vec<Row<K, V>> {
        self.cursor = None;
        self.wait(limit, is_busy).await
    }

    /// Like [`Timers::due`], but returns at once if no timer is due.
    pub async fn due_now(&mut self, limit: Limit, is_busy: impl Fn(&K) -> bool) -> Vec<Row<K, V>> {
        self.cursor = None;
        until_done(&**self.space.world(), "timers", || self.look(limit, &is_busy)).await.due
    }

    /// Like [`Timers::due`], but goes on after the timers that it has returned, so that a backlog of due timers costs
    /// little. It starts over after a minute, for timers that were set in the past or whose clock was set back.
    pub async fn newly_due(&mut self, limit: Limit) -> Vec<Row<K, V>> {
        let due = self.wait(limit, |_| false).await;
        if let Some(last) = due.last() {
            let until = self.cursor.as_ref().map(|(until, _)| *until);
            let until = until.unwrap_or_else(|| Deadline::after(&**self.space.world(), SLEEP_MAX));
            self.cursor = Some((until, last.stored_key.clone()));
        }
        due
    }

    /// Waits until there is a timer, due or not.
    pub async fn until_any(&mut self) {
        self.until(true).await;
    }

    /// Waits until there is no timer.
    pub async fn until_none(&mut self) {
        self.until(false).await;
    }

    async fn until(&mut self, has_timers: bool) {
        loop {
            let first = || async {
                let snapshot = self.space.snapshot(Level::Linearizable).await?;
                self.first_time(&*snapshot, &self.range).await
            };
            if until_done(&**self.space.world(), "timers", first).await.is_some() == has_timers {
                return;
            }
            self.changes.changed().await;
        }
    }

    async fn wait(&mut self, limit: Limit, is_busy: impl Fn(&K) -> bool) -> Vec<Row<K, V>> {
        loop {
            let world = self.space.world();
            let timers = until_done(&**world, "timers", || self.look(limit, &is_busy)).await;
            if !timers.due.is_empty() {
                return timers.due;
            }
            let starts_over = self.cursor.as_ref().map(|(until, _)| until.remaining(world.mono()));
            if starts_over == Some(Duration::ZERO) {
                self.cursor = None;
                continue;
            }

            let at_most = starts_over.unwrap_or(SLEEP_MAX);
            let timer = match (timers.wait, starts_over) {
                (Some(wait), _) => sleep_until_due(&**world, wait, at_most),
                (None, Some(_)) => world.sleep(at_most),
                (None, None) => Box::pin(std::future::pending()),
            };
            tokio::select! {
                biased;
                _ = self.changes.changed() => {}
                () = timer => {}
            }
        }
    }

    async fn look(
        &self,
        limit: Limit,
        is_busy: &impl Fn(&K) -> bool,
    ) -> Result<DueTimers<K, V>, StoreFault> {
        let now = self.now();
        let snapshot = self.space.snapshot(Level::Linearizable).await?;
        let range = match &self.cursor {
            Some((_, key)) => self.range.after(key),
            None => self.range.clone(),
        };
        let mut due = Vec::new();
        let mut next = self.first_time(&*snapshot, &range).await?;
        if next.is_some_and(|time| time <= now) {
            let mut later = self.range.start.to_vec();
            (now.saturating_add(1),).write(&mut later);
            let later = KeyRange { start: later.into(), end: range.end };
            let mut left = KeyRange::new(range.start, later.start.clone());
            let mut bytes = 0;
            let mut has_more = true;
            let is_full = |due: &Vec<_>, bytes| due.len() >= limit.rows || bytes >= limit.bytes;
            while has_more && !is_full(&due, bytes) {
                let page = Limit { rows: limit.rows.max(64), ..limit };
                let mut scan = Scan::new(&*snapshot, self.table, left.clone()).limit(page);
                for row in scan.rows().await? {
                    left = left.after(&row.stored_key);
                    if !is_busy(&row.key) && !is_full(&due, bytes) {
                        bytes += row.bytes;
                        due.push(row);
                    }
                }
                has_more = scan.has_more();
            }
            next = if due.is_empty() { self.first_time(&*snapshot, &later).await? } else { None };
        }
        let micros = |time: u64| time.saturating_sub(self.now()).saturating_mul(self.unit as u64);
        Ok(DueTimers { due, wait: next.map(micros).map(Duration::from_micros) })
    }

    async fn first_time(
        &self,
        snapshot: &dyn Snapshot,
        range: &KeyRange,
    ) -> Result<Option<u64>, StoreFault> {
        let page = snapshot.scan(range, 1, Direction::Forward).await?;
        page.entries.first().map(|first| self.time_of(&first.key)).transpose()
    }

    fn time_of(&self, key: &[u8]) -> Result<u64, StoreFault> {
        let after_prefix = key.get(self.range.start.len()..).unwrap_or_default();
        Ok(<(u64,)>::read(&mut KeyReader::new(after_prefix))?.0)
    }

    fn now(&self) -> u64 {
        self.space.world().wall_us() / self.unit as u64
    }
}

impl<K, V> fmt::Debug for Timers<K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Timers({:?})", self.range)
    }
}
