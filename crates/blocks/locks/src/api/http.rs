//! HTTP routes for locks.
//!
//! The two routes that the SDKs know (lock, unlock) take more optional fields: wait time, shared mode, reentrancy, and
//! session. Further routes: renew, status and forced release.

use super::{
    messages::{
        ForcedUnlock, LockBody, LockHolder, LockList, LockResponse, LockStatus, UnlockResponse,
    },
    operation::{self, run},
};
use crate::api::{LockStore, codes};
use futures_util::future::try_join_all;
use outrigger_coordination::{Held, Holder, LockRequest, Mode, Released};
use outrigger_kernel::Deadline;
use outrigger_server::{
    clock,
    errors::Fault,
    http::{Exchange, Request, answer::Json, query::LongPoll},
    routes,
};

/// Most waiters that a status lists.
const WAITING_SHOWN_MAX: usize = 1_000;
/// Most locks or groups in a list.
pub(super) const LISTED_MAX: usize = 100;

routes! {
    /// Acquires a lock. It needs `resourceId`, `lockOwner`, and either `expiryInSeconds` or `session`.
    TryLockAlpha1: App POST ALPHA1 "lock/{store}" {
        json: LockBody,
        answer: Json<LockResponse>,
        handler: acquire,
    }
    /// Releases a lock. It needs `resourceId` and `lockOwner`.
    UnlockAlpha1: App POST ALPHA1 "unlock/{store}" {
        json: LockBody,
        answer: Json<UnlockResponse>,
        handler: release,
    }
    /// Extends a lock that is held. It needs `resourceId`, `lockOwner` and `expiryInSeconds`.
    RenewLock: App POST ALPHA1 "lock/{store}/renew" {
        json: LockBody,
        answer: Json<LockResponse>,
        handler: renew,
    }
    /// Lists the app's locks that are held or waited for.
    ListLocks: Read GET ALPHA1 "lock/{store}" {
        console: Read,
        answer: Json<LockList>,
        handler: list,
    }
    /// Returns the holders and waiters of a lock. With a fencing token as `after`, it waits until the holder changes.
    GetLock: Read GET ALPHA1 "lock/{store}/{resource}" {
        console: Read,
        query: LongPoll,
        answer: Json<LockStatus>,
        handler: status,
    }
    /// Takes a lock from all its holders.
    ForceUnlock: Admin DELETE ALPHA1 "lock/{store}/{resource}" {
        api: "unlock",
        console: Write,
        answer: Json<ForcedUnlock>,
        handler: force,
    }
}

impl LockResponse {
    fn of(held: Option<&Held>) -> Self {
        Self {
            success: held.is_some(),
            fencing_token: held.map(|held| held.token).filter(|token| *token != 0),
            expires_at: held.map(|held| clock::rfc3339(held.expires_at)),
            depth: held.map(|held| held.depth),
        }
    }
}

async fn acquire(
    x: &Exchange<'_>,
    request: Request<'_, TryLockAlpha1>,
) -> Result<Json<LockResponse>, Fault> {
    let [store] = request.path()?;
    let store = LockStore::find(x.host, &store)?;
    let request = request.json_with(LockBody::parse).await?;
    let (resource, owner) = request.names()?;
    let (ttl, session) = request.lease()?;
    let wait = request.wait()?;
    let mode = request.mode()?;
    let lock_request = LockRequest {
        resource: store.physical(resource)?,
        owner: owner.to_owned(),
        ttl,
        session,
        mode,
        reentrant: request.reentrant.unwrap_or_default(),
    };

    let until = wait.map(|wait| Deadline::after(&*x.host.world, wait));
    let held = operation::acquire(&store, lock_request, until, x.deadline_after(wait)).await?;
    Ok(Json(LockResponse::of(held.as_ref())))
}

async fn renew(
    x: &Exchange<'_>,
    request: Request<'_, RenewLock>,
) -> Result<Json<LockResponse>, Fault> {
    let [store] = request.path()?;
    let store = LockStore::find(x.host, &store)?;
    let request = request.json_with(LockBody::parse).await?;
    let (resource, owner) = request.names()?;
    let resource = store.physical(resource)?;
    let ttl = request.ttl()?;
    let locks = &store.component.locks;
    let renewing = locks.renew((&resource, owner), request.fencing_token, ttl, x.deadline);
    let held = run(&store, "renew", &codes::LOCK_TAKE, Box::pin(renewing)).await?;
    Ok(Json(LockResponse::of(held.as_ref())))
}

async fn release(
    x: &Exchange<'_>,
    request: Request<'_, UnlockAlpha1>,
) -> Result<Json<UnlockResponse>, Fault> {
    let [store] = request.path()?;
    let store = LockStore::find(x.host, &store)?;
    let request = request.json_with(LockBody::parse).await?;
    let (resource, owner) = request.names()?;
    let token = request.fencing_token;
    let (status, depth) =
        match operation::release(&store, resource, owner, token, x.deadline).await? {
            Released::Free => (0, None),
            Released::Still { depth } => (0, Some(depth)),
            Released::NotHeld => (1, None),
            Released::HeldByOthers => (2, None),
        };
    Ok(Json(UnlockResponse { status, depth }))
}

async fn status(
    x: &Exchange<'_>,
    request: Request<'_, GetLock>,
) -> Result<Json<LockStatus>, Fault> {
    let [store, resource] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let locks = store.embedded("status")?;
    let physical = store.physical(resource)?;
    let (seen, wait) = request.query().parse()?;
    let wait = wait.unwrap_or_default();
    let until = x.deadline_after(Some(wait)).earliest(Deadline::after(&*x.host.world, wait));
    let reading = async {
        match seen {
            None => locks.status(&physical, WAITING_SHOWN_MAX).await,
            Some(seen) => locks.observe(&physical, seen, WAITING_SHOWN_MAX, until).await,
        }
    };
    let status = run(&store, "status", &codes::LOCK_TAKE, Box::pin(reading)).await?;
    Ok(Json(status_of(resource.to_string(), status)))
}

async fn list(x: &Exchange<'_>, request: Request<'_, ListLocks>) -> Result<Json<LockList>, Fault> {
    let [store] = request.path()?;
    let store = LockStore::find(x.host, &store)?;
    let locks = store.embedded("list of locks")?;
    let reading = async {
        let names = locks.resources(&store.prefix(), LISTED_MAX).await?;
        let statuses =
            try_join_all(names.iter().map(|name| locks.status(name, WAITING_SHOWN_MAX))).await?;
        let held = names
            .iter()
            .zip(statuses)
            .filter(|(_, status)| !status.holders.is_empty() || !status.waiting.is_empty());
        let locks =
            held.filter_map(|(name, status)| Some(status_of(store.own_name(name)?, status)));
        Ok(LockList { locks: locks.collect(), more: names.len() == LISTED_MAX })
    };
    run(&store, "list", &codes::LOCK_TAKE, Box::pin(reading)).await.map(Json)
}

fn status_of(resource_id: String, status: outrigger_coordination::LockStatus) -> LockStatus {
    LockStatus {
        resource_id,
        holders: status.holders.into_iter().map(shown).collect(),
        waiting: status.waiting,
    }
}

fn shown(holder: Holder) -> LockHolder {
    let (mode, permits) = match holder.mode {
        Mode::Exclusive => ("exclusive", None),
        Mode::Shared => ("shared", None),
        Mode::Permit { of } => ("permit", Some(of)),
    };
    LockHolder {
        lock_owner: holder.owner,
        mode: mode.to_owned(),
        permits,
        fencing_token: holder.token,
        depth: holder.depth,
        since: clock::rfc3339(holder.since),
        expires_at: clock::rfc3339(holder.expires_at),
    }
}

async fn force(
    x: &Exchange<'_>,
    request: Request<'_, ForceUnlock>,
) -> Result<Json<ForcedUnlock>, Fault> {
    let [store, resource] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let resource = store.physical(resource)?;
    let locks = store.embedded("way to take a lock from its holder")?;
    let forcing = locks.force(&resource, x.deadline);
    let released = run(&store, "force_unlock", &codes::LOCK_RELEASE, Box::pin(forcing)).await?;
    Ok(Json(ForcedUnlock { released }))
}
