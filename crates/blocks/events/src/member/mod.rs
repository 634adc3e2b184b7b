//! Groups with consumers in several processes: one process dispatches, the others subscribe there.
//!
//! ```text
//!   process A: claim -> dispatcher -> A's consumer
//!                          \--> host.rs --- connection --- join.rs -> B's consumer
//!   process B: no claim, subscribes at A
//! ```
//!
//! The process that holds the group's claim distributes the messages, so each goes to one consumer and the store sees
//! no more writes than with one process. A connection is one subscription: when it breaks, the other process reads the
//! claim again, and unless it soon returns, the dispatcher requeues its messages without counting the attempt. If the holder is
//! gone, that process writes its own claim and dispatches. A process that stays silent counts as gone, at both ends;
//! but it keeps its claim as long as it answers through the store (`challenge.rs`).
//!
//! A subscription moves from one dispatcher to the next (`membership.rs`). Its deliveries go on meanwhile (`unsettled.rs`), and
//! the next dispatcher adopts them (`dispatch/adoption.rs`).
//!
//! Which process is gone is for [`Peers`] to find out. A mistake there costs a second delivery and no more: two
//! dispatchers cannot both commit (`dispatch/start.rs`).

mod challenge;
mod host;
mod join;
mod membership;
#[cfg(test)]
mod tests;
mod unsettled;
mod wire;

pub(crate) use challenge::is_answered;
pub use host::serve_member;
pub(crate) use join::{Refused, join};
pub(crate) use membership::subscribe;
pub(crate) use unsettled::Unsettled;

use crate::{
    error::StoreError,
    tables::{Claim, GroupKeys},
};
use futures_util::FutureExt;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, Record, Space};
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

    /// Connects to the process `name`, which passes its end to [`serve_member()`]. An error of the kind `NotFound` or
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

/// Waits until the process `name` is silent although the store answers. While the store is away, all may seem silent.
async fn until_lost(peers: &dyn Peers, space: &Space, name: &str) {
    let mut was_away = false;
    loop {
        peers.until_silent(name).await;
        was_away |= space.is_away();
        let asked_at = space.world().mono();
        let has_store = space.ping().await.is_ok();
        // One request may have waited through the whole outage.
        was_away |= !has_store || space.world().mono().since(asked_at) > RETURNS_WITHIN;
        space.world().sleep(RETURNS_WITHIN).await;
        // After an outage it gets a second round, since it has to attach and register again.
        if has_store
            && !std::mem::take(&mut was_away)
            && peers.until_silent(name).now_or_never().is_some()
        {
            return;
        }
    }
}

/// The claim of another process, as it was read.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Held {
    pub(crate) owner: String,
    pub(crate) epoch: u64,
}

impl Held {
    /// `claim`, if it has an owner other than the process `own`.
    pub(crate) fn by_another(claim: Option<&Claim>, own: &str) -> Option<Self> {
        let claim = claim.filter(|claim| !claim.owner.is_empty() && claim.owner != own)?;
        Some(Self { owner: claim.owner.clone(), epoch: claim.epoch })
    }
}

/// The claim of a group. There is none after the group's deletion or replay.
pub(crate) async fn read_claim(
    space: &Space,
    group: &GroupKeys,
) -> Result<Option<Claim>, StoreError> {
    let claim = space.snapshot(Level::Linearizable).await?.get(&group.claim).await?;
    Ok(claim.map(|value| Claim::decode_record(value.bytes)).transpose()?)
}
