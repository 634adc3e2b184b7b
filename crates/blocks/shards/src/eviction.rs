//! Shards that evict keys when their memory is full. Such a store takes no keys from others, and is reported if it has some.

use crate::{Sharded, refusals::refused};
use outrigger_state::GetError;
use std::{collections::BTreeMap, convert::Infallible, time::Duration};

/// How often the shards are asked.
const ASKED_EVERY: Duration = Duration::from_secs(30);

impl Sharded {
    pub(crate) async fn check_keeps_keys(&self, shard: &str) -> Result<(), GetError> {
        let why = self.guarded(shard)?.evicts().await;
        match why {
            Some(why) => Err(refused(format!("{shard} would lose keys: {why}"))),
            None => Ok(()),
        }
    }

    pub(crate) fn evicting(&self) -> BTreeMap<String, String> {
        self.evicting.lock().clone()
    }

    /// An existing store becomes the first shard whatever its settings, and operators change them.
    pub(crate) async fn watch_eviction(&self) -> Infallible {
        loop {
            let before = self.evicting();
            let mut evicting = BTreeMap::new();
            for (shard, _, store) in &self.settings.stores {
                let Some(store) = store.guarded() else { continue };
                let Some(why) = store.evicts().await else { continue };
                if !before.contains_key(shard) {
                    tracing::warn!(shard, why, "a shard may lose keys");
                }
                evicting.insert(shard.clone(), why);
            }
            *self.evicting.lock() = evicting;
            self.world.sleep(ASKED_EVERY).await;
        }
    }
}
