//! The task that follows the keys in use.

use crate::workflows::Workflows;
use outrigger_work::until_done;
use std::time::Duration;

/// How often the instances that wait for a key are tried again, since another runtime may have rewritten their rows.
const RETRY_PAUSE: Duration = Duration::from_secs(10);
/// What each of them adds to that, so that many cost a small share of the time.
const RETRY_PAUSE_PER_INSTANCE: Duration = Duration::from_millis(1);

impl Workflows {
    /// Keeps the keys in use up to date, and wakes the waiting instances whenever they may have become readable.
    pub(super) async fn follow_keys(&self) {
        let vault = &self.hub().vault;
        let world = &**self.hub().world();
        let mut rows = vault.keys.watch();
        let mut settings = vault.storage.subscribe();
        loop {
            until_done(world, "the keys of workflows", || vault.keys.read_sealers(true)).await;
            let waiting = vault.keys.take_waiting();
            let pause = RETRY_PAUSE + RETRY_PAUSE_PER_INSTANCE * waiting.len() as u32;
            for (name, instance) in waiting {
                let engine = self.engines().find(|engine| *engine.name() == name);
                if let Some(engine) = engine {
                    engine.hub().retry_in_turn(&instance).await;
                }
            }

            let retry = async {
                vault.keys.until_waiting().await;
                world.sleep(pause).await;
            };
            tokio::select! {
                biased;
                _ = settings.changed() => {}
                _ = rows.changed() => {}
                () = retry => {}
            }
        }
    }
}
