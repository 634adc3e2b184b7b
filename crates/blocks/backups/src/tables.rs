//! What a store records of its backups. This crate owns the table numbers `0x1300` to `0x137f`.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x1300` | | [`Status`] |
//! | `0x1301` | | [`Restore`]: the store was restored |

use outrigger_kernel::Deadline;
use outrigger_keyspace::{Level, Record, Space, StoreFault, Table, TransactError, Tx};
use std::time::Duration;

/// The state of the backups.
pub const STATUS: Table<(), Status> = Table::new(0x1300);
/// The last restore.
pub const RESTORE: Table<(), Restore> = Table::new(0x1301);

const TIMEOUT: Duration = Duration::from_secs(10);

/// The state of a store's backups. Times are milliseconds since 1970, or 0.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Status {
    /// Identifies the store in an archive. A restored store gets a new one.
    #[prost(fixed64, tag = "1")]
    pub id: u64,
    /// The time up to which the last good backup has everything.
    #[prost(uint64, tag = "2")]
    pub good_ms: u64,
    /// Why the last scheduled backup has failed or lacks something; empty if it is good.
    #[prost(string, tag = "3")]
    pub failure: String,
    /// The interval of the schedule.
    #[prost(uint64, tag = "4")]
    pub interval_ms: u64,
    /// When a runtime last began or ended a scheduled backup.
    #[prost(uint64, tag = "5")]
    pub attempt_ms: u64,
    /// The ids in whose backups this store's past is, which may include its present one.
    #[prost(fixed64, repeated, tag = "6")]
    pub lineage: Vec<u64>,
    /// Whether the store has a past from before the first of those ids.
    #[prost(bool, tag = "7")]
    pub is_lineage_partial: bool,
}

impl Status {
    /// Whether the id and the lineage cover the whole past of the store. `was_restored` says whether it has a [`Restore`].
    #[deprecated(note = "use `is_lineage_partial`")]
    #[must_use]
    pub fn knows_lineage(&self, was_restored: bool) -> bool {
        let is_unrecorded = was_restored && self.lineage.is_empty();
        !self.is_lineage_partial && !is_unrecorded
    }
}

/// The last restore.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Restore {
    /// Whether all outgoing work is held.
    #[prost(bool, tag = "1")]
    pub is_held: bool,
}

/// The only row of `table`.
///
/// # Errors
/// When the store cannot be read.
pub async fn read<V: Record>(space: &Space, table: &Table<(), V>) -> Result<Option<V>, StoreFault> {
    let key = table.key(&());
    let value = space.snapshot(Level::Linearizable).await?.get(&key).await?;
    Ok(value.map(|value| table.decode(value.bytes)).transpose()?)
}

/// Changes that row, and returns it.
///
/// # Errors
/// When the store fails.
pub async fn update<V: Record + Default>(
    space: &Space,
    table: &Table<(), V>,
    change: impl Fn(&mut V),
) -> Result<V, StoreFault> {
    let change = &change;
    let body = |tx: Tx| async move {
        let mut row = tx.get(table, &()).await?.map(|(row, _)| row).unwrap_or_default();
        change(&mut row);
        tx.put(table, &(), &row, None);
        tx.making_room();
        Ok::<_, TransactError<StoreFault>>(row)
    };

    Ok(space
        .transact(Deadline::after(&**space.world(), TIMEOUT), body)
        .await
        .map_err(TransactError::into_error)?
        .0)
}

/// The [id](Status::id) of the store, which is chosen at the first call.
///
/// # Errors
/// When the store fails.
pub async fn store_id(space: &Space) -> Result<u64, StoreFault> {
    if let Some(Status { id: id @ 1.., .. }) = read(space, &STATUS).await? {
        return Ok(id);
    }
    let choose = |status: &mut Status| {
        if status.id == 0 {
            status.id = space.world().random().max(1);
        }
    };
    Ok(update(space, &STATUS, choose).await?.id)
}

/// Adds the id of the store to its [lineage](Status::lineage), and returns it. Call it before the id changes.
///
/// # Errors
/// When the store fails.
pub async fn remember_id(space: &Space) -> Result<u64, StoreFault> {
    let remember = |status: &mut Status| {
        status.is_lineage_partial |= status.id == 0;
        if status.id != 0 && !status.lineage.contains(&status.id) {
            status.lineage.push(status.id);
        }
    };
    Ok(update(space, &STATUS, remember).await?.id)
}
