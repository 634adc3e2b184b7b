//! Keeps a runtime's [`Hold`] as its store says.

use crate::tables::{self, RESTORE};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Hold, Space};
use outrigger_work::RETRY_DELAY;
use std::{
    fs, io,
    path::{Path, PathBuf},
};
use tokio_util::sync::CancellationToken;

/// Exists in a runtime's folder while its store is on hold, for a start at which the store is unreachable.
const MARKER: &str = "on-hold";

/// Sets the hold of `space` to what the runtime's `folder` remembers. The returned future then keeps it as the store says, and ends
/// if the runtime has to start again.
///
/// The future cancels `started` once the hold is known. The caller cancels it when the start goes on without knowing.
pub fn follow_hold(
    space: &Space,
    folder: Option<&Path>,
    started: CancellationToken,
) -> BoxFuture<'static, ()> {
    let marker = folder.map(|folder| folder.join(MARKER));
    let was_held = marker.as_deref().is_some_and(Path::exists);
    space.set_hold(if was_held { Hold::Held } else { Hold::Unknown });
    Box::pin(follow(space.whole(), marker, started))
}

/// Returns if the store turns out to be on hold after work has begun, which only a restart stops.
async fn follow(space: Space, marker: Option<PathBuf>, started: CancellationToken) {
    let mut changes = space.watch(RESTORE.range(&()));
    loop {
        let Ok(restore) = tables::read(&space, &RESTORE).await else {
            space.world().sleep(RETRY_DELAY).await;
            continue;
        };

        let before = space.hold();
        let hold = if restore.is_some_and(|restore| restore.is_held) {
            Hold::Held
        } else {
            Hold::Released
        };
        space.set_hold(hold);
        if let Some(marker) = &marker
            && let Err(error) = remember(marker, hold)
        {
            tracing::warn!("{} cannot be updated: {error}", marker.display());
        }

        if hold == Hold::Held {
            if before != Hold::Held && started.is_cancelled() {
                return;
            }
            tracing::warn!("the store holds all outgoing work until `outrigger restored release`");
        }
        started.cancel();
        changes.changed().await;
    }
}

fn remember(marker: &Path, hold: Hold) -> io::Result<()> {
    match hold {
        Hold::Held => fs::write(marker, ""),
        _ if marker.exists() => fs::remove_file(marker),
        _ => Ok(()),
    }
}
