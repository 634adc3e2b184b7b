//! The first step of `outrigger compact`: the blocks erase their [quotes](outrigger_server::quotes), in the store and then in memory.
//!
//! A bound host sees only its own range, so each range has a row whose revision tells its runtimes that this has happened.

use crate::{NamespaceError, catalog, tables::QUOTES_ERASED};
use outrigger_keyspace::{Level, Record, Space, StoreFault, Write};
use outrigger_server::{Blocks, Host};
use outrigger_work::RETRY_DELAY;
use std::sync::{Arc, Once, Weak};
use tokio_util::sync::CancellationToken;

/// Erases the quotes in all ranges of the whole `store`, and tells their runtimes to forget theirs. The blocks with the names
/// `spared` keep those that they have stored.
///
/// # Errors
/// If a namespace is being filled and it may not cancel that: nothing is erased then. Also when the store fails. It can be repeated.
pub async fn erase(
    store: &Space,
    blocks: &'static Blocks,
    spared: &[&str],
    may_cancel: bool,
) -> Result<(), NamespaceError> {
    catalog::drop_unfinished(store, may_cancel).await?;
    for range in catalog::spaces(store).await? {
        for block in blocks.iter().filter(|block| !spared.contains(&block.describe().name)) {
            if let Some(erasure) = block.roles().erasure {
                erasure.erase_quotes(&range, blocks).await?;
            }
        }
        let key = QUOTES_ERASED.key(&());
        let signal = Write::Put { key, value: ().encode_record(), expires_at: None };
        range.write_making_room(vec![signal]).await?;
    }
    Ok(())
}

/// A part of a host: makes its blocks forget their quotes after each erasure in its range.
pub(crate) struct Follower {
    range: Space,
    started: Once,
    stop: CancellationToken,
}

impl Follower {
    pub(crate) fn new(range: Space) -> Self {
        Self { range, started: Once::new(), stop: CancellationToken::new() }
    }

    pub(crate) fn start(&self, host: &Arc<Host>) {
        self.started.call_once(|| {
            let following = Box::pin(follow(self.range.clone(), Arc::downgrade(host)));
            let following = self.stop.clone().run_until_cancelled_owned(following);
            let task = Box::pin(async { following.await.unwrap_or_default() });
            drop(host.world.spawn("erased quotes", task));
        });
    }

    pub(crate) fn stop(&self) {
        self.stop.cancel();
    }
}

impl Drop for Follower {
    fn drop(&mut self) {
        self.stop();
    }
}

async fn follow(range: Space, host: Weak<Host>) {
    let mut changes = range.watch(QUOTES_ERASED.range(&()));
    let mut followed = 0;
    loop {
        // A watch also reports what may have changed, as after a lost connection.
        let Ok(revision) = last_erasure(&range).await else {
            range.world().sleep(RETRY_DELAY).await;
            continue;
        };
        if revision != followed {
            let Some(host) = host.upgrade() else { return };
            let blocks = Vec::from_iter(host.blocks.erasure());
            for block in blocks {
                block.forget_quotes(&host).await;
            }
            followed = revision;
        }
        changes.changed().await;
    }
}

/// The revision of the last erasure; 0 if there was none.
async fn last_erasure(range: &Space) -> Result<u64, StoreFault> {
    let signal = range.snapshot(Level::Linearizable).await?.get(&QUOTES_ERASED.key(&())).await?;
    Ok(signal.map_or(0, |signal| signal.revision))
}
