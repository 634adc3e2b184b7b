//! The watches of a connection. Changes are taken from the engine one by one and only when there is room to pass them on; until
//! then the engine keeps one number per watch, so a client that does not read costs nothing.

use super::revision_of;
use crate::{limits::WATCHES_MAX, wire::Malformed};
use futures_util::{
    future::{AbortHandle, Abortable},
    stream::{FuturesUnordered, StreamExt},
};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{KeyRange, KeySpace, Watch};
use std::collections::HashMap;

struct WatchChange {
    number: u64,
    /// Up to which revision its range has changed.
    revision: u64,
    watch: Watch,
}

#[derive(Default)]
pub(super) struct ServedWatches {
    active: HashMap<u64, AbortHandle>,
    waiting: FuturesUnordered<Abortable<BoxFuture<'static, WatchChange>>>,
}

impl ServedWatches {
    /// Starts a watch. With `catch_up`, reports the current revision immediately: the client has watched on another
    /// connection and may have missed changes.
    pub(super) fn begin(
        &mut self,
        engine: std::sync::Arc<dyn KeySpace>,
        watch: u64,
        catch_up: bool,
        range: KeyRange,
    ) -> Result<(), Malformed> {
        if self.active.len() >= WATCHES_MAX {
            return Err(Malformed("more watches than a connection may have"));
        }
        let active = engine.watch(range);
        self.wait(watch, async move {
            match revision_of(&*engine).await {
                Ok(revision) if catch_up => WatchChange { number: watch, revision, watch: active },
                _ => next(watch, active).await,
            }
        });
        Ok(())
    }

    fn wait(&mut self, watch: u64, change: impl Future<Output = WatchChange> + Send + 'static) {
        let (change, handle) = futures_util::future::abortable(Box::pin(change) as BoxFuture<_>);
        if let Some(replaced) = self.active.insert(watch, handle) {
            replaced.abort();
        }
        self.waiting.push(change);
    }

    pub(super) fn end(&mut self, watch: u64) {
        if let Some(handle) = self.active.remove(&watch) {
            handle.abort();
        }
    }

    /// The number of the next watch that has changed, and its revision. Cancel-safe.
    pub(super) async fn changed(&mut self) -> (u64, u64) {
        loop {
            match self.waiting.next().await {
                Some(Ok(WatchChange { number, revision, watch })) => {
                    self.wait(number, next(number, watch));
                    return (number, revision);
                }
                // The watch was cancelled.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

async fn next(number: u64, mut watch: Watch) -> WatchChange {
    let revision = watch.changed().await;
    WatchChange { number, revision, watch }
}
