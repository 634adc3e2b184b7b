//! The read-only view of the service registry, and waiting for it to change.

use crate::{
    errors::{Fault, catalogue},
    host::{Host, registry_view::RegisteredNode},
};
use outrigger_kernel::{Deadline, within};

/// Returns the registry's revision and all processes. With `after`, first waits until the revision differs from the
/// given one, or until the given deadline.
pub(super) async fn read(
    host: &Host,
    after: Option<(u64, Deadline)>,
) -> Result<(u64, Vec<RegisteredNode>), Fault> {
    let view = host.registry.get().ok_or_else(|| {
        Fault::new(&catalogue::REGISTRY_UNAVAILABLE, "this runtime keeps no registry")
    })?;
    let mut changes = view.changes.clone();
    if let Some((seen, until)) = after {
        // On a timeout, or if the registry has stopped, the current state is returned.
        let changed =
            async { drop(changes.wait_for(|revision| *revision != seen).await.map(drop)) };
        let _ = within(&*host.world, until, changed).await;
    }

    // Read the revision first: a change in between is then reported twice, not missed.
    let revision = *changes.borrow_and_update();
    Ok((revision, (view.read)()))
}
