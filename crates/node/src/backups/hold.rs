//! Keeps a runtime's [`Hold`] as its store says.

use crate::Node;
use outrigger_backups::tables::{self, RESTORE};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Hold, Space};
use outrigger_work::RETRY_DELAY;
use std::{
    fs, io,
    path::{Path, PathBuf},
    time::Duration,
};
use tokio_util::sync::CancellationToken;

/// How long a start waits for a store that it has reached.
const KNOWN_WITHIN: Duration = Duration::from_secs(2);
/// Exists in a runtime's folder while its store is on hold, for a start at which the store is unreachable.
const MARKER: &str = "on-hold";

impl Node {
    pub(crate) async fn follow_hold(&self) {
        let Ok(Some(space)) = self.engines.durable() else { return };
        let marker = self.engines.own_folder().map(|folder| folder.join(MARKER));
        let was_held = marker.as_deref().is_some_and(Path::exists);
        space.set_hold(if was_held { Hold::Held } else { Hold::Unknown });
        // Cancelled when the start goes on, whether or not it knows by then.
        let started = CancellationToken::new();
        let _going_on = started.clone().drop_guard();
        let following = follow(space.whole(), marker, started.clone());
        let put_on_hold = self.put_on_hold.clone();
        self.spawn_until_closed("hold", async move {
            following.await;
            put_on_hold.cancel();
        });
        if self.engines.shared().is_some_and(|it| it.missing().is_none()) {
            within(&*self.world, Deadline::after(&*self.world, KNOWN_WITHIN), started.cancelled())
                .await
                .unwrap_or_default();
        }
    }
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
        let hold = if restore.is_some_and(|it| it.is_held) { Hold::Held } else { Hold::Released };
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
