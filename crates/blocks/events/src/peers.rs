//! The other processes that have brokers in the same key space: how to reach them, and when one counts as lost.

use futures_util::FutureExt;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Space;
use std::{future::pending, io, time::Duration};
use tokio::io::{AsyncRead, AsyncWrite};

/// How soon a process is heard again once the store is back.
const RETURNS_WITHIN: Duration = Duration::from_secs(3);
/// After a pause of this process of this length, its messages may have gone to others.
pub(crate) const PAUSE_MAX: Duration = Duration::from_secs(6);
/// How often the clock is read to notice such a pause.
pub(crate) const TICK: Duration = Duration::from_secs(1);

/// A connection to another process.
pub trait Connection: AsyncRead + AsyncWrite + Send + Unpin + 'static {}

impl<T: AsyncRead + AsyncWrite + Send + Unpin + 'static> Connection for T {}

/// The other processes that have brokers in the same key space.
pub trait Peers: Send + Sync + 'static {
    /// The name of this process, which no other process ever has.
    fn own(&self) -> &str;

    /// Connects to the process `name`, which passes its end to [`crate::serve_member`]. An error of the kind `NotFound` or
    /// `ConnectionRefused` means that the process no longer exists, and `HostUnreachable` that it seems so.
    fn connect<'a>(&'a self, name: &'a str) -> BoxFuture<'a, io::Result<Box<dyn Connection>>>;

    /// Completes while the process `name` has been silent for several seconds. Its connections may still be open.
    fn until_silent<'a>(&'a self, _name: &'a str) -> BoxFuture<'a, ()> {
        Box::pin(pending())
    }

    /// Completes when the process `name` no longer exists. With `may_move`, not while it may be changing its host of the store.
    fn until_gone<'a>(&'a self, _name: &'a str, _may_move: bool) -> BoxFuture<'a, ()> {
        Box::pin(pending())
    }
}

/// Waits until the process `name` is silent although the store answers. While the store is unreachable, all may seem silent.
pub(crate) async fn until_lost(peers: &dyn Peers, space: &Space, name: &str) {
    let mut had_outage = false;
    loop {
        peers.until_silent(name).await;
        had_outage |= space.is_unavailable();
        let asked_at = space.world().mono();
        let has_store = space.ping().await.is_ok();
        // One request may have waited through the whole outage.
        had_outage |= !has_store || space.world().mono().since(asked_at) > RETURNS_WITHIN;
        space.world().sleep(RETURNS_WITHIN).await;

        // After an outage it gets a second round, since it has to attach and register again.
        if has_store
            && !std::mem::take(&mut had_outage)
            && peers.until_silent(name).now_or_never().is_some()
        {
            return;
        }
    }
}
