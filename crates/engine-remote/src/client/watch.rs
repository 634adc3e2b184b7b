//! A watch that survives reconnects and failover, also when this process becomes the holder and has the engine itself.

use super::{Engine, Follower, Route};
use crate::server::revision_of;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{KeyRange, KeySpace, Watch, WatchSource};
use std::sync::Arc;
use tokio::sync::watch;

struct Source {
    follower: Arc<Follower>,
    number: u64,
    range: KeyRange,
    latest: watch::Receiver<u64>,
    /// The watch of an engine in this process.
    own: Option<Watch>,
    /// An engine that has just moved into this process. Changes between the end of the last connection and the start of
    /// the engine's watch are still to be reported.
    catch_up: Option<Arc<dyn KeySpace>>,
}

impl Follower {
    pub(crate) fn watch(self: &Arc<Self>, range: KeyRange) -> Watch {
        let number = self.number();
        let latest = self.state.watch(number, range.clone());
        let follower = self.clone();
        Watch::new(
            0,
            Box::new(Source { follower, number, range, latest, own: None, catch_up: None }),
        )
    }
}

impl WatchSource for Source {
    fn newer_than(&mut self, seen: u64) -> BoxFuture<'_, u64> {
        Box::pin(async move {
            loop {
                let revision = match (&self.catch_up, &mut self.own) {
                    (Some(engine), _) => {
                        // If the revision cannot be read, wake the watcher anyway.
                        let revision = revision_of(&**engine).await.unwrap_or(seen + 1);
                        self.catch_up = None;
                        revision
                    }
                    (None, Some(watch)) => watch.changed().await,
                    (None, None) => self.notified_or_taken_over(seen).await,
                };
                if revision > seen {
                    return revision;
                }
            }
        })
    }
}

impl Source {
    /// Waits for a change from the holder. Returns 0 if this process takes over the engine instead.
    async fn notified_or_taken_over(&mut self, seen: u64) -> u64 {
        let mut engine = self.follower.engine();
        let is_own = |engine: &Engine| matches!(engine, Engine::At(Route::Own(_)));
        let location = tokio::select! {
            biased;
            // The sender belongs to the follower, which `self` keeps alive.
            changed = self.latest.wait_for(|latest| *latest > seen) => {
                return changed.map_or(seen + 1, |latest| *latest);
            }
            Ok(engine) = engine.wait_for(is_own) => engine.clone(),
        };

        if let Engine::At(Route::Own(engine)) = location {
            self.own = Some(engine.watch(self.range.clone()));
            self.catch_up = Some(engine);
        }
        0
    }
}

impl Drop for Source {
    fn drop(&mut self) {
        self.follower.state.unwatch(self.number);
    }
}
