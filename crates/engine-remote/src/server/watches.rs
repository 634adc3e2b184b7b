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

/// A watch's number, up to which revision its range has changed, and the watch itself.
type WatchChange = (u64, u64, Watch);

#[derive(Default)]
pub(super) struct ServedWatches {
    standing: HashMap<u64, AbortHandle>,
    waiting: FuturesUnordered<Abortable<BoxFuture<'static, WatchChange>>>,
}

impl ServedWatches {
    /// Watches from this moment on. With `tell`, says at once what has been reached: the client has watched elsewhere and
    /// cannot know what it missed in between.
    pub(super) fn begin(
        &mut self,
        engine: std::sync::Arc<dyn KeySpace>,
        watch: u64,
        tell: bool,
        range: KeyRange,
    ) -> Result<(), Malformed> {
        if self.standing.len() >= WATCHES_MAX {
            return Err(Malformed("more watches than a connection may have"));
        }
        let standing = engine.watch(range);
        self.wait(watch, async move {
            match revision_of(&*engine).await {
                Ok(revision) if tell => (watch, revision, standing),
                _ => next(watch, standing).await,
            }
        });
        Ok(())
    }

    fn wait(&mut self, watch: u64, change: impl Future<Output = WatchChange> + Send + 'static) {
        let (change, handle) = futures_util::future::abortable(Box::pin(change) as BoxFuture<_>);
        if let Some(replaced) = self.standing.insert(watch, handle) {
            replaced.abort();
        }
        self.waiting.push(change);
    }

    pub(super) fn end(&mut self, watch: u64) {
        if let Some(handle) = self.standing.remove(&watch) {
            handle.abort();
        }
    }

    /// The next that has changed, and up to which revision. Cancel-safe.
    pub(super) async fn changed(&mut self) -> (u64, u64) {
        loop {
            match self.waiting.next().await {
                Some(Ok((watch, revision, standing))) => {
                    self.wait(watch, next(watch, standing));
                    return (watch, revision);
                }
                // One that was ended.
                Some(Err(_)) => {}
                None => std::future::pending().await,
            }
        }
    }
}

async fn next(number: u64, mut watch: Watch) -> WatchChange {
    let revision = watch.changed().await;
    (number, revision, watch)
}
