//! Copies the partitions of a transfer while they are in use: first all their rows, and then those that commits have logged since.
//!
//! Each step is one commit of the target. It reads its progress there first, the source after that, and writes its progress again.
//! So steps happen one after the other, and none writes older rows than the one before, however many processes try.

use super::{
    guard,
    layout::{Scope, partition_of, ranges_of, scope_of},
    map::{MAIN, Transfer},
    stored_form::with_own_slot,
    tables::{CHANGES, GUARDS, INTAKES, Intake},
};
use crate::transaction::transact;
use bytes::Bytes;
use futures_util::future::try_join_all;
use outrigger_kernel::StorageName;
use outrigger_keyspace::{
    Direction, KeyRange, Level, Page, Snapshot, Space, StoreFault, TransactError, Tx, Value, Write,
};
use outrigger_work::{Limit, Scan};

/// The most rows that one step copies from a range, and how many ranges it reads at once.
const PAGE_ROWS: usize = 2_000;
const RANGES_AT_ONCE: usize = 8;
/// The most logged commits that one step takes.
const CHANGES_MAX: Limit = Limit { rows: 256, bytes: 256 << 10 };
/// How many logged keys are read at once.
const KEYS_AT_ONCE: usize = 256;
/// The size of the rows after which a step leaves the rest to the next.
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

        let mut step = Step { app, transfer, source: &*source, tx: &tx, intake, bytes: 0 };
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
    /// The size of what it has copied.
    bytes: usize,
}

impl Step<'_> {
    /// Returns whether nothing is left to copy.
    async fn run(&mut self) -> Result<bool, StoreFault> {
        let mut has_all_changes = false;
        if self.intake.pending.is_empty() {
            has_all_changes = self.take_changes().await?;
        }
        self.copy_pending().await?;
        Ok(has_all_changes && self.intake.pending.is_empty())
    }

    /// Copies the keys that commits have changed, and adds their ranges to the pending ones. Returns whether those were the last commits.
    async fn take_changes(&mut self) -> Result<bool, StoreFault> {
        let mut range = CHANGES.range(&(self.app.clone(), self.transfer.id));
        if !self.intake.last_change.is_empty() {
            range = range.after(&self.intake.last_change);
        }
        let mut scan = Scan::new(self.source, &CHANGES, range).limit(CHANGES_MAX);
        let mut keys = Vec::new();
        while let Some(row) = scan.next().await? {
            self.intake.last_change = row.stored_key;
            keys.extend(row.value.keys);
            // What was written there later is logged later, but its key may have been copied already.
            for range in row.value.ranges {
                self.tx.write(Write::DeleteRange { range: range.clone().into() });
                self.add_pending(range.into());
            }
            for prefix in row.value.prefixes {
                let revision = row.key.2.revision.to_be_bytes();
                self.add_pending(KeyRange::prefix([&prefix[..], &revision].concat()));
            }
        }

        keys.sort();
        keys.dedup();
        for keys in keys.chunks(KEYS_AT_ONCE) {
            let values = self.source.get_many(keys).await?;
            for (key, value) in keys.iter().zip(values) {
                if value.is_some() && self.bytes >= STEP_BYTES {
                    self.add_pending(KeyRange::new(key.clone(), KeyRange::all().after(key).start));
                } else {
                    self.copy_row(key.clone(), value);
                }
            }
        }
        Ok(!scan.has_more())
    }

    fn add_pending(&mut self, range: KeyRange) {
        // The notices in the main store are left behind: the partition's first owner looks at all marks and timers anyway.
        let is_left_behind = scope_of(&range, &|app| app == self.app) == Scope::Main;
        let range = range.into();
        if !is_left_behind && !self.intake.pending.contains(&range) {
            self.intake.pending.push(range);
        }
    }

    /// Copies pending ranges until a page of rows has been read.
    async fn copy_pending(&mut self) -> Result<(), StoreFault> {
        let mut rows = 0;
        while !self.intake.pending.is_empty() && rows < PAGE_ROWS && self.bytes < STEP_BYTES {
            let count = self.intake.pending.len().min(RANGES_AT_ONCE);
            let ranges = Vec::from_iter(self.intake.pending.drain(..count).map(KeyRange::from));
            let scans = Vec::from_iter(
                ranges.iter().map(|range| self.source.scan(range, PAGE_ROWS, Direction::Forward)),
            );
            let pages = try_join_all(scans).await?;

            for (range, Page { entries, more }) in ranges.iter().zip(pages) {
                if let Some(last) = entries.last()
                    && more
                {
                    self.intake.pending.push(range.after(&last.key).into());
                }
                // An empty range has cost a read too.
                rows += entries.len() + 1;
                entries.into_iter().for_each(|entry| self.copy_row(entry.key, Some(entry.value)));
            }
        }
        Ok(())
    }

    /// Makes a key of the target what it is in the source, if it belongs to the transfer.
    fn copy_row(&mut self, mut key: Bytes, value: Option<Value>) {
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
