//! Bootstrap: writes the first record of a node, which founds, joins or recovers a cluster. All functions block on the
//! disk.
//!
//! The log of a new cluster begins after an entry that never existed. So every other node starts with a snapshot, and gets the
//! data that the founder had before.

use crate::{
    log::Contents,
    records::{Applied, Entry, EntryId, Members, Record, encode},
};
use outrigger_kernel::World;
use outrigger_keyspace::{
    Committed,
    replica::{LogPosition, Replica},
    sequencer::Plan,
};
use std::{io, mem};

/// Whether the storage has never had a cluster's data. Such a node has never been a voter, so it owes nothing to a cluster
/// that it has asked to join.
///
/// # Errors
/// If its first record cannot be read.
pub fn is_new(replica: &Replica) -> io::Result<bool> {
    let Some(base) = replica.records.first() else { return Ok(true) };
    let (_, applied) = Contents::replay(vec![base.clone()])?;
    Ok(applied.id.is_none())
}

/// Initialises a [new](is_new) storage, with or without data, as the only voter of a new cluster.
///
/// # Errors
/// If writing to the disk fails.
pub fn found(replica: &mut Replica, address: &str, world: &dyn World) -> io::Result<LogPosition> {
    let id = Some(EntryId { term: 0, index: 1 });
    let members = Members {
        voters: vec![vec![replica.id]],
        addresses: vec![(replica.id, address.to_owned())],
    };
    begin(replica, world.random().max(1), Applied { id, members_id: id, members })
}

/// Initialises a [new](is_new) storage to join the cluster with this id. Its data will be replaced.
///
/// # Errors
/// If writing to the disk fails.
pub fn join(replica: &mut Replica, cluster: u64) -> io::Result<()> {
    begin(replica, cluster, Applied::default()).map(drop)
}

/// Founds a new cluster from a node whose cluster has permanently lost its majority, and returns the node's last
/// commit. Every entry in its log is applied: any of them may have been acknowledged.
///
/// # Errors
/// If the disk fails, or the node never received the data.
pub fn recover(mut replica: Replica, address: &str, world: &dyn World) -> io::Result<Committed> {
    let (log, applied) = Contents::replay(mem::take(&mut replica.records))?;
    applied.id.ok_or_else(|| io::Error::other("this node never received the cluster's data"))?;
    for batch in log.entries.iter().filter_map(Entry::batch) {
        replica.map.apply(&batch.decode()?);
    }
    let last = replica.map.view().last();
    let committed = last.after_loss(world.wall());
    replica.map.apply(&[Plan { committed, id: None, clears: Vec::new(), changes: Vec::new() }]);
    replica.map.seal();
    let from = found(&mut replica, address, world)?;
    replica.map.checkpoint(from, Vec::new(), false).map(|()| last)
}

fn begin(replica: &mut Replica, cluster: u64, applied: Applied) -> io::Result<LogPosition> {
    let record = encode(&Record::Base { cluster, vote: None, applied });
    let position = replica.log.append(&record)?;
    replica.log.sync()?;
    if !replica.records.is_empty() {
        // The checkpoint voids the records of an earlier attempt to join.
        replica.map.seal();
        replica.map.checkpoint(position, Vec::new(), false)?;
    }
    replica.records = vec![record.into()];
    Ok(position)
}
