//! For work that would be one commit over several instances: cutting it into a commit for each partition, or sending the parts for other
//! partitions as parcels that take effect only if their instances are unchanged.

use super::{
    commit::append,
    directory::Directory,
    layout::{Partition, partition_of},
    tables::{OUTBOX, Parcel, StoredWrite, Unchanged},
};
use bytes::Bytes;
use outrigger_keyspace::{Direction, ReadError, Tx, Write};

impl Directory {
    /// Cuts `items`, which have been read, into runs that one commit can read and write. Those of apps without a map stay together.
    pub(crate) fn split<'a, T>(&self, items: &'a [T], key_of: fn(&T) -> &Bytes) -> Vec<&'a [T]> {
        let maps = self.maps();
        let partition = |item: &T| partition_of(key_of(item), &|app| maps.contains_key(app));
        items.chunk_by(|one, next| partition(one) == partition(next)).collect()
    }
}

impl Unchanged {
    pub(crate) async fn holds(&self, tx: &Tx) -> Result<bool, ReadError> {
        let revision = tx.get_raw(&self.key).await?.map(|value| value.revision);
        let added = tx.scan(&self.empty.clone().into(), 1, Direction::Forward).await?;
        Ok(revision == Some(self.revision) && added.entries.is_empty())
    }
}

/// Writes for one partition, which depend on its rows.
#[derive(Default)]
pub(crate) struct Conditional {
    pub(crate) conditions: Vec<Unchanged>,
    pub(crate) writes: Vec<Write>,
}

impl Conditional {
    /// The write with which a commit in `source` sends them to `destination`. If a condition fails there, `otherwise` is written instead.
    ///
    /// `None` stands for the main store, and is the result if both are that. All values must have their stored form.
    pub(crate) fn into_parcel(
        self,
        source: Option<&Partition>,
        destination: Option<&Partition>,
        otherwise: Vec<Write>,
    ) -> Option<Write> {
        let [from, to] = Partition::link(source, destination)?;
        let parcel = Parcel {
            writes: self.writes.into_iter().map(StoredWrite::from).collect(),
            conditions: self.conditions,
            otherwise: otherwise.into_iter().map(StoredWrite::from).collect(),
        };
        Some(append(OUTBOX.start_with(&(from.app, from.number, to.app, to.number)), &parcel))
    }
}

impl Parcel {
    /// The writes that take effect in `tx`.
    pub(super) async fn effect(&self, tx: &Tx) -> Result<&[StoredWrite], ReadError> {
        for condition in &self.conditions {
            if !condition.holds(tx).await? {
                return Ok(&self.otherwise);
            }
        }
        Ok(&self.writes)
    }
}
