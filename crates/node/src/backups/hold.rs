//! Keeps a runtime's [`Hold`] as its store says.

use crate::Node;
use outrigger_backups::tables::{self, RESTORE};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Hold, Space};
use outrigger_work::RETRY_DELAY;
use std::time::Duration;
use tokio_util::sync::CancellationToken;

/// How long a start waits for a store that it has reached.
const KNOWN_WITHIN: Duration = Duration::from_secs(1);

impl Node {
    pub(crate) async fn follow_hold(&self) {
        let Ok(Some(space)) = self.engines.durable() else { return };
        space.set_hold(Hold::Unknown);
        let known = CancellationToken::new();
        let following = follow(space, known.clone());
        let put_on_hold = self.put_on_hold.clone();
        self.spawn_until_closed("hold", async move {
            following.await;
            put_on_hold.cancel();
        });
        if self.engines.shared().is_some_and(|it| it.missing().is_none()) {
            within(&*self.world, Deadline::after(&*self.world, KNOWN_WITHIN), known.cancelled())
                .await
                .unwrap_or_default();
        }
    }
}

/// Returns if the store turns out to be on hold after work has begun, which only a restart stops.
async fn follow(space: Space, known: CancellationToken) {
    let mut changes = space.watch(RESTORE.range(&()));
    loop {
        let Ok(restore) = tables::read(&space, &RESTORE).await else {
            space.world().sleep(RETRY_DELAY).await;
            continue;
        };
        let before = space.hold();
        let hold = if restore.is_some_and(|it| it.is_held) { Hold::Held } else { Hold::Released };
        space.set_hold(hold);
        known.cancel();
        match (before, hold) {
            (Hold::Released, Hold::Held) => return,
            (Hold::Unknown, Hold::Held) => tracing::warn!(
                "the store holds all outgoing work until `outrigger restored release`"
            ),
            _ => {}
        }
        changes.changed().await;
    }
}
