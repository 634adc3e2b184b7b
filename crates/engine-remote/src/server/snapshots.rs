//! The snapshots of a connection.
//!
//! A client numbers its snapshots itself and says with the first reads how fresh they have to be: whichever of these comes first
//! pins the snapshot, the others find it. The client releases it; one that it forgets ends after a minute.

use crate::{
    limits::{MANY_BYTES_MAX, SNAPSHOT_IDLE, SNAPSHOTS_MAX},
    wire::{Read, ReadAt, Response},
};
use outrigger_kernel::Mono;
use outrigger_keyspace::{KeySpace, Level, ReadError, Snapshot, limits};
use std::{collections::HashMap, sync::Arc};
use tokio::sync::OnceCell;

pub(super) type SnapshotCell = Arc<OnceCell<Arc<dyn Snapshot>>>;

/// The snapshots by the client's number, with the time of the last read.
#[derive(Default)]
pub(super) struct Snapshots(HashMap<u64, (SnapshotCell, Mono)>);

impl Snapshots {
    /// The snapshot for the read `id`, or the error response if there is none.
    pub(super) fn find(
        &mut self,
        id: u64,
        snapshot: u64,
        at: ReadAt,
        now: Mono,
    ) -> Result<SnapshotCell, Response> {
        if let Some((pinned, used)) = self.0.get_mut(&snapshot)
            && now.since(*used) < SNAPSHOT_IDLE
        {
            *used = now;
            return Ok(pinned.clone());
        }

        if at == ReadAt::Pinned {
            return Err(Response::Gone { id });
        }
        if self.0.len() >= SNAPSHOTS_MAX {
            self.forget_idle(now);
        }
        if self.0.len() >= SNAPSHOTS_MAX {
            let why = format!("{SNAPSHOTS_MAX} snapshots of this process are in use");
            return Err(Response::ReadFailed { id, error: ReadError::Unavailable(why) });
        }

        let pinned = SnapshotCell::default();
        self.0.insert(snapshot, (pinned.clone(), now));
        Ok(pinned)
    }

    pub(super) fn release(&mut self, snapshot: u64) {
        self.0.remove(&snapshot);
    }

    pub(super) fn forget_idle(&mut self, now: Mono) {
        self.0.retain(|_, (_, used)| now.since(*used) < SNAPSHOT_IDLE);
    }
}

/// Serves the read `id` from the snapshot, and pins the snapshot if this is its first read.
pub(super) async fn read(
    engine: &dyn KeySpace,
    pinned: &OnceCell<Arc<dyn Snapshot>>,
    id: u64,
    at: ReadAt,
    read: Read,
) -> Result<Response, ReadError> {
    let level = match at {
        ReadAt::Fresh(level) => level,
        // Already pinned by an earlier read, so this level is not used.
        ReadAt::Pinned => Level::Linearizable,
    };
    let snapshot = pinned.get_or_try_init(|| engine.snapshot(level)).await?;
    // An engine may know the revision only after reading, and all responses must name the same.
    if matches!(&read, Read::Pin) || matches!(&read, Read::Scan { range, .. } if range.is_empty()) {
        snapshot.get(b"\0").await?;
    }

    Ok(match read {
        Read::Pin => Response::Pinned { id, revision: snapshot.revision() },
        Read::Get(key) => {
            let value = snapshot.get(&key).await?;
            Response::Value { id, revision: snapshot.revision(), value }
        }
        Read::Many(keys) => {
            let mut values = Vec::with_capacity(keys.len());
            let mut bytes = 0;
            // Stop when the frame is full; the client requests the remaining keys again.
            for key in keys {
                let value = snapshot.get(&key).await?;
                bytes += value.as_ref().map_or(0, |value| value.bytes.len());
                values.push(value);
                if bytes > limits::PAGE_BYTES_MAX {
                    break;
                }
            }
            Response::Values { id, revision: snapshot.revision(), values }
        }
        Read::Scan { range, limit, direction } => {
            let page = snapshot.scan(&range, limit, direction).await?;
            Response::Page { id, revision: snapshot.revision(), page }
        }
    })
}

const _: () = assert!(MANY_BYTES_MAX < limits::PAGE_BYTES_MAX);
