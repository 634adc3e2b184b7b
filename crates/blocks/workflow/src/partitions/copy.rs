//! Copies the partitions of a transfer while they are in use: first all their rows, and then those that commits have logged since.
//!
//! Each step is one commit of the target. It reads its progress there first, the source after that, and writes its progress again.
//! So steps happen one after the other, and none writes older rows than the one before, however many processes try.

use super::{
    guard,
    layout::{partition_of, ranges_of},
    map::{MAIN, Transfer},
    stored_form::with_own_slot,
    tables::{CHANGES, GUARDS, INTAKES, Intake},
};
use crate::transaction::transact;
use bytes::Bytes;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, Snapshot, Space, StoreFault, TransactError, Tx, Value, Write,
};
use outrigger_work::{Limit, Scan};

/// How many rows of a range are read at once.
const PAGE_ROWS: usize = 2_000;
/// How many logged commits are taken at once.
const CHANGES_MAX: Limit = Limit { rows: 256, bytes: 256 << 10 };
/// How many logged keys are read at once.
const KEYS_AT_ONCE: usize = 256;
/// A step leaves the rest to the next when it has read so many rows, or copied so many bytes.
const STEP_ROWS: usize = 8_000;
const STEP_BYTES: usize = 8 << 20;

/// What a step has found.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Copied {
    /// There is more to copy.
    Part,
    /// It has copied all that the source had.
    All,
    /// The same, and the source was frozen by the map with this version.
    Frozen(u64),
    /// One of the stores has another transfer by now.
    Nothing,
}

/// Makes one step of `transfer`.
pub(super) async fn step(
    app: &StorageName,
    transfer: &Transfer,
    [source, target]: [&Space; 2],
) -> Result<Copied, StoreFault> {
    let key = &(app.clone(),);
    let is_current =
        &|other: &Option<Transfer>| other.as_ref().is_some_and(|other| other.id == transfer.id);
    let body = |tx: Tx| async move {
        let Some((guard, _)) = tx.get(&GUARDS, key).await? else { return Ok(Copied::Nothing) };
        let intake = tx.get(&INTAKES, key).await?.map(|(intake, _)| intake);
        let intake =
            intake.filter(|intake| intake.transfer == transfer.id).unwrap_or_else(|| Intake {
                transfer: transfer.id,
                pending: ranges_of(app).into_iter().map(Into::into).collect(),
                ..Intake::default()
            });

        let source = source.snapshot(Level::Linearizable).await?;
        let of_source = guard::read(&*source, app)
            .await
            .map_err(TransactError::Refused)?
            .unwrap_or_default()
            .map;
        if !is_current(&guard.map.transfer) || !is_current(&of_source.transfer) {
            return Ok(Copied::Nothing);
        }

        let mut step = Step { app, transfer, source: &*source, tx: &tx, intake, rows: 0, bytes: 0 };
        let is_done = step.run().await.map_err(TransactError::Refused)?;
        let is_frozen = of_source.transfer.is_some_and(|transfer| transfer.is_frozen);
        tx.put(&INTAKES, key, &Intake { is_complete: is_done && is_frozen, ..step.intake }, None);
        Ok(match (is_done, is_frozen) {
            (false, _) => Copied::Part,
            (true, false) => Copied::All,
            (true, true) => Copied::Frozen(of_source.version),
        })
    };
    Ok(transact(target, body).await?.0)
}

struct Step<'a> {
    app: &'a StorageName,
    transfer: &'a Transfer,
    source: &'a dyn Snapshot,
    /// The commit of the target.
    tx: &'a Tx,
    intake: Intake,
    /// How many rows it has read.
    rows: usize,
    /// The size of what it has copied.
    bytes: usize,
}

impl Step<'_> {
    /// Returns whether nothing is left to copy.
    async fn run(&mut self) -> Result<bool, StoreFault> {
        let mut has_all_changes = false;
        while self.rows < STEP_ROWS && self.bytes < STEP_BYTES {
            if let Some(range) = self.intake.pending.pop() {
                self.copy_page(range.into()).await?;
            } else if !self.intake.changed_keys.is_empty() {
                self.copy_changed_keys().await?;
            } else if has_all_changes {
                return Ok(true);
            } else {
                has_all_changes = self.take_changes().await?;
            }
        }
        Ok(false)
    }

    /// Copies the first rows of `range`. The rest stays pending.
    async fn copy_page(&mut self, range: KeyRange) -> Result<(), StoreFault> {
        let Page { entries, more } =
            self.source.scan(&range, PAGE_ROWS, Direction::Forward).await?;
        if let Some(last) = entries.last()
            && more
        {
            self.intake.pending.push(range.after(&last.key).into());
        }
        entries.into_iter().for_each(|entry| self.copy_row(entry.key, Some(entry.value)));
        Ok(())
    }

    /// Deletes the ranges that the next commits have deleted, and notes their keys. Returns whether those were the last commits.
    async fn take_changes(&mut self) -> Result<bool, StoreFault> {
        let mut range = CHANGES.range(&(self.app.clone(), self.transfer.id));
        if !self.intake.last_change.is_empty() {
            range = range.after(&self.intake.last_change);
        }

        let mut scan = Scan::new(self.source, &CHANGES, range).limit(CHANGES_MAX);
        let keys = &mut self.intake.changed_keys;
        while let Some(row) = scan.next().await? {
            self.rows += 1;
            self.intake.last_change = row.stored_key;
            keys.extend(row.value.keys);
            keys.extend(row.value.stamped.iter().map(|key| key.at(row.key.2.revision)));
            // This may delete a copy of a later write. That write is logged too, so its key is copied again afterwards.
            for range in row.value.ranges {
                self.tx.write(Write::DeleteRange { range: range.into() });
            }
        }
        keys.sort();
        keys.dedup();
        Ok(!scan.has_more())
    }

    /// Copies some of the changed keys, from the last on.
    async fn copy_changed_keys(&mut self) -> Result<(), StoreFault> {
        let keys = &self.intake.changed_keys;
        let values = self.source.get_many(&keys[keys.len().saturating_sub(KEYS_AT_ONCE)..]).await?;
        for value in values.into_iter().rev() {
            if self.bytes < STEP_BYTES
                && let Some(key) = self.intake.changed_keys.pop()
            {
                self.copy_row(key, value);
            }
        }
        Ok(())
    }

    /// Makes a key of the target what it is in the source, if it belongs to the transfer.
    fn copy_row(&mut self, mut key: Bytes, value: Option<Value>) {
        self.rows += 1;
        // The notices in the main store are left behind: the partition's first owner looks at all marks and timers anyway.
        let Some(partition) = partition_of(&key, &|app| app == self.app) else { return };
        if !self.transfer.partitions.contains(&partition.number) {
            return;
        }
        if self.transfer.from == MAIN {
            key = with_own_slot(key, partition.number);
        }

        let Some(Value { bytes, expires_at, .. }) = value else {
            return self.tx.write(Write::Delete { key });
        };
        self.bytes += key.len() + bytes.len();
        self.intake.copied_rows += 1;
        self.tx.write(Write::Put { key, value: bytes, expires_at });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::{
        partitions::{Directory, StoreAccess, map::Map},
        tables::{Keys, Message},
    };
    use outrigger_kernel::World;
    use outrigger_keyspace::memory::Memory;
    use outrigger_sim::SimWorld;
    use std::{ops::Range, sync::Arc};

    struct OneStore(Space);

    impl StoreAccess for OneStore {
        fn store(&self, _: &StorageName, _: &str) -> Space {
            self.0.clone()
        }
    }

    /// The history and the inbox of an instance.
    async fn rows(view: &Space, keys: &Keys) -> Vec<(Bytes, Bytes)> {
        let snapshot = view.snapshot(Level::Linearizable).await.unwrap();
        let mut rows = Vec::new();
        for mut left in [keys.history(), keys.inbox()] {
            while let Some(row) =
                snapshot.scan(&left, 1, Direction::Forward).await.unwrap().entries.pop()
            {
                left = left.after(&row.key);
                rows.push((row.key, row.value.bytes));
            }
        }
        rows
    }

    #[tokio::test(start_paused = true)]
    async fn a_copy_has_what_has_changed_between_its_steps() {
        let world: Arc<dyn World> = SimWorld::new(1);
        let [main, target] =
            [(); 2].map(|()| Space::new(Memory::new(Arc::clone(&world)), Arc::clone(&world)));
        let app = &StorageName::from_text("shop");
        let directory = Directory::new(main.clone());
        directory.set_access(Arc::new(OneStore(target.clone())));
        directory.add(app, &["a".to_owned()]).await.unwrap();
        let decide = async |change: fn(&mut Map)| {
            let next = directory.map_of(app).unwrap().changed(change);
            assert!(directory.decide(app, next.clone()).await.unwrap());
            directory.spread(app, &next, 1).await.unwrap();
            next
        };

        let view = &directory.space();
        let keys = &Keys::from_text("shop", "order-1");
        let write_history = async |numbers: Range<u32>, bytes: usize| {
            let value = Bytes::from(vec![1; bytes]);
            let put = |number| Write::Put {
                key: keys.batch(number),
                value: value.clone(),
                expires_at: None,
            };
            view.write(numbers.map(put).collect()).await.unwrap();
        };
        write_history(0..2 * STEP_ROWS as u32, 1).await;
        let transfer = decide(|map| map.transfer = map.next_transfer()).await.transfer.unwrap();
        let step = async || step(app, &transfer, [&main, &target]).await.unwrap();
        assert_eq!(step().await, Copied::Part);

        // The first scan finds the later rows, and the logged deletion then removes them from the copy.
        view.write(vec![Write::DeleteRange { range: keys.history() }]).await.unwrap();
        for _ in 0..2 * CHANGES_MAX.rows {
            let writes = keys.enqueue_writes(&Message::default());
            view.write([&[keys.notice_write()][..], &writes[..]].concat()).await.unwrap();
        }
        write_history(10_000..10_010, 1).await;
        while step().await == Copied::Part {}

        // More than one step takes.
        write_history(0..3, STEP_BYTES / 2).await;
        view.write(keys.enqueue_writes(&Message::default()).into()).await.unwrap();
        view.write(vec![Write::Delete { key: keys.batch(10_000) }]).await.unwrap();
        let expected = rows(view, keys).await;
        assert_eq!(expected.len(), 3 + 9 + 2 * CHANGES_MAX.rows + 1);

        let frozen = decide(|map| map.set_frozen(true)).await;
        assert_eq!(step().await, Copied::Part);
        assert_eq!(step().await, Copied::Frozen(frozen.version));
        decide(Map::switch).await;
        assert!(rows(view, keys).await == expected, "the copy differs");
    }
}
