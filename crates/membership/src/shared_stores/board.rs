//! [`Board`]: for each store of an app, a row in the main store with its holder, and with the candidate whose turn it is.

use crate::peers::Location;
use outrigger_kernel::{Deadline, StorageName, Wall, World};
use outrigger_keyspace::{Level, Space, StoreFault, Table, TransactError, Tx};
use outrigger_work::{RETRY_DELAY, Scan};
use std::{collections::BTreeMap, sync::Arc, time::Duration};
use tokio::sync::watch;

/// How long only one candidate tries to claim a database.
pub(super) const TURN: Duration = Duration::from_secs(2);
/// How long a candidate's failure is passed on to callers. Several turns, so that they fail without a gap while it lasts.
const FAILURE_KEPT_FOR: Duration = Duration::from_secs(8);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(5);

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Holding {
    #[prost(message, optional, tag = "1")]
    pub(super) holder: Option<Holder>,
    #[prost(message, optional, tag = "2")]
    turn: Option<Turn>,
    /// Why the last candidate could not claim the database, or its holder cannot reach it.
    #[prost(string, tag = "3")]
    failure: String,
    #[prost(uint64, tag = "4")]
    failed_at_ms: u64,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Holder {
    #[prost(message, required, tag = "1")]
    pub(super) location: Location,
    /// A random number that tells this claim from all others.
    #[prost(uint64, tag = "2")]
    pub(super) term: u64,
    /// See [`Database::place`](super::Database::place).
    #[prost(string, tag = "3")]
    pub(super) place: String,
}

#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(super) struct Turn {
    #[prost(string, tag = "1")]
    pub(super) process: String,
    #[prost(uint64, tag = "2")]
    pub(super) until_ms: u64,
    /// Whether the holder is asked to let go.
    #[prost(bool, tag = "3")]
    pub(super) is_handover: bool,
}

impl Holding {
    pub(super) fn term(&self) -> Option<u64> {
        self.holder.as_ref().map(|holder| holder.term)
    }

    /// The turn, unless it is over.
    pub(super) fn turn(&self, now: Wall) -> Option<&Turn> {
        // One that ends too late was taken before the clock went back.
        let is_running =
            |turn: &&Turn| now.0 < turn.until_ms && turn.until_ms <= now.plus(TURN * 2).0;
        self.turn.as_ref().filter(is_running)
    }

    /// Why the database cannot be used, if that is recent.
    pub(super) fn failure(&self, now: Wall) -> Option<&str> {
        let is_recent = now.distance(Wall(self.failed_at_ms)) < FAILURE_KEPT_FOR;
        (is_recent && !self.failure.is_empty()).then_some(self.failure.as_str())
    }

    /// The process that holds the store, or has asked for it.
    fn next_holder(&self, now: Wall) -> Option<&str> {
        match self.turn(now) {
            Some(turn) if turn.is_handover => Some(&turn.process),
            _ => self.holder.as_ref().map(|holder| holder.location.process.as_str()),
        }
    }
}

/// The rows of an app.
#[derive(Default)]
pub(super) struct Rows {
    /// Of the snapshot; `None` before the first reading.
    pub(super) revision: Option<u64>,
    by_name: BTreeMap<String, Holding>,
}

impl Rows {
    pub(super) fn of(&self, name: &str) -> Holding {
        self.by_name.get(name).cloned().unwrap_or_default()
    }

    /// Whether the stores would be spread more evenly if `process` held the store `name`.
    pub(super) fn is_better_held_by(&self, name: &str, process: &str, now: Wall) -> bool {
        let count = |process: &str| {
            self.by_name.values().filter(|row| row.next_holder(now) == Some(process)).count()
        };
        let holder = self.by_name.get(name).and_then(|row| row.next_holder(now));
        holder.is_some_and(|holder| count(holder) > count(process) + 1)
    }
}

pub(super) struct Board {
    pub(super) main: Space,
    pub(super) app: StorageName,
    table: Table<(StorageName, String), Holding>,
    rows: watch::Sender<Rows>,
}

impl Board {
    pub(super) fn new(main: Space, table: u16, app: StorageName) -> Arc<Self> {
        Arc::new(Self { main, app, table: Table::new(table), rows: watch::Sender::default() })
    }

    pub(super) fn world(&self) -> &dyn World {
        &**self.main.world()
    }

    /// The rows as they were last read. They stay known while the main store is down.
    pub(super) fn rows(&self) -> watch::Receiver<Rows> {
        self.rows.subscribe()
    }

    /// Reads the rows whenever they change. It never returns.
    pub(super) async fn follow(self: Arc<Self>) {
        let mut changes = self.main.watch(self.table.range(&(self.app.clone(),)));
        loop {
            match self.read().await {
                Ok(rows) => {
                    self.rows.send_replace(rows);
                    changes.changed().await;
                }
                Err(_) => self.world().sleep(RETRY_DELAY).await,
            }
        }
    }

    async fn read(&self) -> Result<Rows, StoreFault> {
        let snapshot = self.main.snapshot(Level::Linearizable).await?;
        let range = self.table.range(&(self.app.clone(),));
        let rows = Scan::new(&*snapshot, &self.table, range).rows().await?;
        let by_name = rows.into_iter().map(|row| (row.key.1, row.value)).collect();
        Ok(Rows { revision: Some(snapshot.revision()), by_name })
    }

    /// Gives `process` a turn, unless another has one, or the holder is no longer that of `term`. Returns whether it has.
    pub(super) async fn take_turn(&self, name: &str, process: &str, term: Option<u64>) -> bool {
        let change = |row: &mut Holding| {
            let is_taken = row.turn(self.main.now()).is_some_and(|turn| turn.process != process);
            if is_taken || row.term() != term {
                return false;
            }
            row.turn = Some(self.new_turn(process, false));
            true
        };
        matches!(self.change(name, change).await, Ok(Some(_)))
    }

    /// Asks the holder to let go for `process`, whose turn it is, if that spreads the stores more evenly. Returns whether it has.
    pub(super) async fn ask_for_handover(&self, name: &str, process: &str) -> bool {
        let key = &(self.app.clone(), name.to_owned());
        let body = |tx: Tx| async move {
            let range = self.table.range(&(self.app.clone(),));
            let stored = Scan::new(tx.snapshot(), &self.table, range).rows().await;
            let mut rows = Rows::default();
            for row in stored.map_err(TransactError::Refused)? {
                // Other requests of this process, and those to the same holder, change the counts.
                tx.depend_on(row.stored_key);
                rows.by_name.insert(row.key.1, row.value);
            }

            let now = self.main.now();
            let mut row = rows.of(name);
            let is_taken = row.turn(now).is_some_and(|turn| turn.process != process);
            if is_taken || !rows.is_better_held_by(name, process, now) {
                return Ok(false);
            }
            row.turn = Some(self.new_turn(process, true));
            tx.put(&self.table, key, &row, None);
            Ok::<_, TransactError<StoreFault>>(true)
        };
        let deadline = Deadline::after(self.world(), COMMIT_TIMEOUT);
        matches!(self.main.transact(deadline, body).await, Ok((true, _)))
    }

    /// Says who has claimed the database. Returns the revision of that.
    pub(super) async fn announce(&self, name: &str, holder: &Holder) -> Result<u64, StoreFault> {
        let change = |row: &mut Holding| {
            *row = Holding { holder: Some(holder.clone()), ..Holding::default() };
            true
        };
        Ok(self.change(name, change).await?.unwrap_or_default())
    }

    /// Says that the holder of `term` has let go. If that fails, the others notice it when their connections end.
    pub(super) async fn withdraw(&self, name: &str, term: u64) {
        let change = |row: &mut Holding| {
            if row.term() != Some(term) {
                return false;
            }
            *row = Holding { turn: row.turn.take(), ..Holding::default() };
            true
        };
        drop(self.change(name, change).await);
    }

    /// Tells all processes why the database cannot be used, so that their requests need not wait.
    pub(super) async fn report(&self, name: &str, failure: &str) {
        let change = |row: &mut Holding| {
            failure.clone_into(&mut row.failure);
            row.failed_at_ms = self.main.now().0;
            true
        };
        drop(self.change(name, change).await);
    }

    fn new_turn(&self, process: &str, is_handover: bool) -> Turn {
        Turn { process: process.to_owned(), until_ms: self.main.now().plus(TURN).0, is_handover }
    }

    /// Writes a row if `change` returns `true`. Returns the revision of that.
    async fn change(
        &self,
        name: &str,
        change: impl Fn(&mut Holding) -> bool + Send + Sync,
    ) -> Result<Option<u64>, StoreFault> {
        let key = &(self.app.clone(), name.to_owned());
        let change = &change;
        let body = |tx: Tx| async move {
            let mut row = tx.get(&self.table, key).await?.map(|(row, _)| row).unwrap_or_default();
            let is_changed = change(&mut row);
            if is_changed {
                // A main store that is full must not stop the other stores.
                tx.making_room();
                tx.put(&self.table, key, &row, None);
            }
            Ok::<_, TransactError<StoreFault>>(is_changed)
        };

        let deadline = Deadline::after(self.world(), COMMIT_TIMEOUT);
        let transacted = self.main.transact(deadline, body).await;
        let (is_changed, committed) = transacted.map_err(TransactError::into_error)?;
        Ok(is_changed.then_some(committed.revision))
    }
}
