//! Fences the writes of an actor in Redis and PostgreSQL, which cannot check in their commits who owns it.
//!
//! The actor has one more key there, its [*fence*](StoredKey::ActorFence).
//!
//! 1. A save reads the etag of the fence, then checks that this host owns the actor, and commits only if the etag is still the same.
//! 2. Each save writes the fence, and so does each activation before its first read.
//!
//! A later owner begins after the check of step 1. So once it has read or written any state, the earlier owner's save fails, however
//! long it was frozen or on its way. A former owner that writes the fence late can only make a save fail.

use super::{
    codes,
    names::Actor,
    service::{find, open_state},
};
use crate::table::Fencing;
use outrigger_kernel::Deadline;
use outrigger_server::{Host, errors::Fault, names, trace::Trace};
use outrigger_state::{Change, Concurrency, Set, StoredKey, Ttl, api::Scope};
use std::time::Duration;

pub(super) const KEY: &str = StoredKey::FENCE;
/// For how long the fence outlasts the actor's last write, and so for how long a late save is kept out.
const KEPT_FOR: Duration = Duration::from_secs(24 * 60 * 60);

fn write_of(scope: &Scope<'_>) -> Set {
    Set { content_type: Some(names::JSON.to_owned()), ..Set::new(scope.physical(KEY), "true") }
        .expiring(Ttl::After(KEPT_FOR))
}

/// Returns whether the fence has been written.
async fn write(scope: Scope<'_>, deadline: Deadline) -> bool {
    let changes = vec![Change::Set(write_of(&scope))];
    scope.apply(changes, Vec::new(), None, deadline).await.is_ok()
}

/// Writes the fence, if this is the first read of an activation. A store that is full or read-only is read all the same.
pub(super) async fn before_read(
    host: &Host,
    trace: &Trace,
    actor: Actor<'_>,
    deadline: Deadline,
) -> Result<(), Fault> {
    let Some(visit) = find(host)?.actors.hosted(actor.0).map(|hosted| hosted.visit(actor.1)) else {
        return Ok(());
    };
    let unfenced_activation = || {
        visit.with(|actor| {
            let is_due = actor.tenure.is_some() && actor.fencing == Fencing::Due;
            is_due.then_some(actor.activations)
        })
    };
    if unfenced_activation().is_none() {
        return Ok(());
    }

    // Another read or a save of the same turn may be under way.
    let _writing = visit.with(|actor| actor.busy().write_lock.clone()).lock_owned().await;
    let Some(activation) = unfenced_activation() else { return Ok(()) };
    let open = || open_state(host, trace, actor);

    // A retry policy does not repeat a write whose outcome is unknown, but a read under it outlasts the outage.
    let is_written = write(open()?, deadline).await
        || open()?.etag(KEY, deadline).await.is_ok() && write(open()?, deadline).await;
    visit.with(|actor| {
        if actor.activations == activation {
            actor.fencing = if is_written { Fencing::Done } else { Fencing::Failed };
            actor.is_stale |= !is_written;
        }
    });
    Ok(())
}

/// The change that makes the fence a condition of the save of `changes`. Ownership must be checked after this.
pub(super) async fn condition(
    host: &Host,
    scope: &Scope<'_>,
    actor: Actor<'_>,
    changes: &[Change],
    deadline: Deadline,
) -> Result<Change, Fault> {
    let fencing = find(host)?
        .actors
        .hosted(actor.0)
        .map(|hosted| hosted.visit(actor.1).with(|actor| actor.fencing));

    // Deletes are how a full store gets room.
    if fencing == Some(Fencing::Failed)
        && changes.iter().any(|change| matches!(change, Change::Set(_)))
    {
        let why =
            "the store took no write when the actor read its state, so that state may be outdated";
        return Err(Fault::new(&codes::STATE_SAVE, why));
    }
    let etag = scope.etag(KEY, deadline).await?;
    // Only without an etag must the key be absent.
    Ok(Change::Set(Set { etag, concurrency: Concurrency::IfAbsent, ..write_of(scope) }))
}
