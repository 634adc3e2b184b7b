//! Whether an app has lately handled work that would queue without it.

use crate::{
    history::{self, MINUTES},
    tables::Edge,
};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::observation::EdgeKind::{Activity, Delivery, Job, Workflow};

/// Whether `app` has done so in this minute or the last.
pub(crate) async fn is_busy(space: &Space, app: &StorageName) -> Result<bool, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let from_ms = MINUTES.start_of(space.now().0.saturating_sub(60_000));
    let mut is_busy = false;
    let look = |_, owner: &StorageName, edge: &Edge| {
        is_busy |= owner == app && matches!(edge.kind(), Delivery | Job | Workflow | Activity);
    };
    history::read(&*snapshot, MINUTES, (from_ms, u64::MAX), look).await?;
    Ok(is_busy)
}
