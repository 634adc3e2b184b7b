//! HTTP routes of the lock API.
//!
//! The two routes that the SDKs know (lock, unlock) take more optional fields: wait time, shared mode, reentrancy, and
//! session. Further routes: renew, status, forced release, and barriers.

use super::{
    operation::{self, none_on_timeout, run},
    sessions,
};
use crate::{
    clock,
    errors::{Fault, catalogue, malformed},
    locks::LockStore,
    server::http::{
        Exchange, Reply,
        json::{json, object},
        route::{ALPHA1, DELETE, GET, POST, Route, admin_route, app_route},
    },
};
use outrigger_calls::Body;
use outrigger_coordination::{Held, Holder, LockRequest, Mode, PERMITS_MAX, Released, WAIT_MAX};
use outrigger_kernel::Deadline;
use serde::{Deserialize, Serialize};
use serde_json::{Value, json};
use std::time::Duration;

/// Most waiters that a status lists.
const WAITING_SHOWN_MAX: usize = 1_000;

pub(crate) static ROUTES: &[Route] = &[
    app_route(POST, ALPHA1, "lock/{store}", "TryLockAlpha1", |x, body| Box::pin(acquire(x, body))),
    app_route(POST, ALPHA1, "unlock/{store}", "UnlockAlpha1", |x, body| Box::pin(release(x, body))),
    app_route(POST, ALPHA1, "lock/{store}/renew", "RenewLock", |x, body| Box::pin(renew(x, body))),
    app_route(GET, ALPHA1, "lock/{store}/{resource}", "GetLock", |x, _| Box::pin(status(x))),
    admin_route(DELETE, ALPHA1, "lock/{store}/{resource}", "ForceUnlock", |x, _| {
        Box::pin(force(x))
    })
    .of("unlock"),
    app_route(POST, ALPHA1, "sessions/{store}", "OpenSession", |x, body| {
        Box::pin(sessions::open(x, body))
    })
    .of("lock"),
    app_route(POST, ALPHA1, "sessions/{store}/{id}", "RenewSession", |x, _| {
        Box::pin(sessions::renew(x))
    })
    .of("lock"),
    app_route(GET, ALPHA1, "sessions/{store}/{id}", "GetSession", |x, _| {
        Box::pin(sessions::status(x))
    })
    .of("lock"),
    app_route(DELETE, ALPHA1, "sessions/{store}/{id}", "CloseSession", |x, _| {
        Box::pin(sessions::close(x))
    })
    .of("lock"),
    app_route(POST, ALPHA1, "barrier/{store}", "ArriveAtBarrier", |x, body| {
        Box::pin(arrive(x, body))
    })
    .of("lock"),
    app_route(GET, ALPHA1, "barrier/{store}/{barrier}", "GetBarrier", |x, _| Box::pin(barrier(x)))
        .of("lock"),
];

/// The request body of all routes; each route reads only its own fields.
#[derive(Debug, Default, Deserialize)]
#[serde(rename_all = "camelCase", default)]
struct LockBody {
    resource_id: Option<String>,
    lock_owner: Option<String>,
    expiry_in_seconds: Option<f64>,
    /// Extension: the session that the lock is held under, in place of a TTL.
    session: Option<String>,
    /// Extension: how long to wait in the queue.
    wait_in_seconds: Option<f64>,
    /// Extension: `exclusive` or `shared`.
    mode: Option<String>,
    /// Extension: the number of permits of a semaphore.
    permits: Option<u32>,
    /// Extension: whether the owner may acquire a lock that it already holds.
    reentrant: Option<bool>,
    /// Extension: selects one of the owner's grants by its token.
    fencing_token: Option<u64>,
    /// For barriers: the barrier, the arriving party, and the number of parties.
    barrier_id: Option<String>,
    party: Option<String>,
    parties: Option<u32>,
}

impl LockBody {
    async fn read(x: &Exchange<'_>, body: Body) -> Result<Self, Fault> {
        object(x, body, "a valid lock request").await
    }

    fn names(&self) -> Result<(&str, &str), Fault> {
        Ok((required(&self.resource_id, "resourceId")?, required(&self.lock_owner, "lockOwner")?))
    }

    /// The TTL of the lock, or the session that replaces it.
    fn lease(&self) -> Result<(Duration, Option<String>), Fault> {
        match (&self.session, self.expiry_in_seconds) {
            (None, _) => Ok((self.ttl()?, None)),
            (Some(_), None) => {
                Ok((Duration::ZERO, Some(required(&self.session, "session")?.to_owned())))
            }
            (Some(_), Some(_)) => {
                Err(malformed("a lock has expiryInSeconds or a session, not both"))
            }
        }
    }

    fn ttl(&self) -> Result<Duration, Fault> {
        let seconds = self.expiry_in_seconds.filter(|seconds| *seconds > 0.0);
        let ttl = seconds.and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
        ttl.ok_or_else(|| malformed("expiryInSeconds is missing, or not a number above 0"))
    }

    fn wait(&self) -> Result<Option<Duration>, Fault> {
        let Some(seconds) = self.wait_in_seconds else { return Ok(None) };
        let wait = Duration::try_from_secs_f64(seconds);
        let wait = wait.ok().filter(|wait| *wait <= WAIT_MAX);
        let wait = wait.ok_or_else(|| {
            malformed(&format!("waitInSeconds is a number from 0 to {}", WAIT_MAX.as_secs()))
        })?;
        Ok((!wait.is_zero()).then_some(wait))
    }

    fn mode(&self) -> Result<Mode, Fault> {
        match (self.mode.as_deref(), self.permits) {
            (None | Some("" | "exclusive"), None) => Ok(Mode::Exclusive),
            (Some("shared"), None) => Ok(Mode::Shared),
            (None | Some(""), Some(of)) if (1..=PERMITS_MAX).contains(&of) => {
                Ok(Mode::Permit { of })
            }
            (None | Some(""), Some(_)) => {
                Err(malformed(&format!("permits is a number from 1 to {PERMITS_MAX}")))
            }
            (Some(_), Some(_)) => Err(malformed("a lock has a mode or permits, not both")),
            (Some(other), None) => {
                Err(malformed(&format!("mode is exclusive or shared, not {other:?}")))
            }
        }
    }
}

fn required<'a>(text: &'a Option<String>, field: &str) -> Result<&'a str, Fault> {
    let text = text.as_deref().filter(|text| !text.is_empty());
    text.ok_or_else(|| malformed(&format!("{field} is missing or empty")))
}

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct LockResponse {
    success: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    fencing_token: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expires_at: Option<String>,
    #[serde(skip_serializing_if = "Option::is_none")]
    depth: Option<u32>,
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

async fn acquire(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let store = LockStore::find(x.host, &x.names()?[0])?;
    let request = LockBody::read(x, body).await?;
    let (resource, owner) = request.names()?;
    let (ttl, session) = request.lease()?;
    let (wait, mode) = (request.wait()?, request.mode()?);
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
    json(&LockResponse::of(held.as_ref()))
}

async fn renew(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let store = LockStore::find(x.host, &x.names()?[0])?;
    let request = LockBody::read(x, body).await?;
    let (resource, owner) = request.names()?;
    let (resource, ttl) = (store.physical(resource)?, request.ttl()?);
    let locks = &store.component.locks;
    let renewing = locks.renew((&resource, owner), request.fencing_token, ttl, x.deadline);
    let held = run(&store, "renew", &catalogue::LOCK_TAKE, Box::pin(renewing)).await?;
    json(&LockResponse::of(held.as_ref()))
}

async fn release(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    #[derive(Serialize)]
    struct UnlockResponse {
        status: u8,
        #[serde(skip_serializing_if = "Option::is_none")]
        depth: Option<u32>,
    }
    let store = LockStore::find(x.host, &x.names()?[0])?;
    let request = LockBody::read(x, body).await?;
    let (lock, token) = (request.names()?, request.fencing_token);
    let (status, depth) = match operation::release(&store, lock, token, x.deadline).await? {
        Released::Free => (0, None),
        Released::Still { depth } => (0, Some(depth)),
        Released::NotHeld => (1, None),
        Released::HeldByOthers => (2, None),
    };
    json(&UnlockResponse { status, depth })
}

/// The holders and waiters of a lock; with `after` and `waitInSeconds`, a long poll until the holder changes.
async fn status(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, resource] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let (locks, physical) = (store.embedded("status")?, store.physical(resource)?);
    let (seen, wait) = x.seen()?;
    let wait = wait.unwrap_or_default();
    let until = x.deadline_after(Some(wait)).earliest(Deadline::after(&*x.host.world, wait));
    let reading = async {
        match seen {
            None => locks.status(&physical, WAITING_SHOWN_MAX).await,
            Some(seen) => locks.observe(&physical, seen, WAITING_SHOWN_MAX, until).await,
        }
    };
    let status = run(&store, "status", &catalogue::LOCK_TAKE, Box::pin(reading)).await?;
    let holders: Vec<Value> = status.holders.into_iter().map(holder_json).collect();
    json(&json!({ "resourceId": resource, "holders": holders, "waiting": status.waiting }))
}

fn holder_json(holder: Holder) -> Value {
    let mut json = json!({
        "lockOwner": holder.owner,
        "mode": "permit",
        "fencingToken": holder.token,
        "depth": holder.depth,
        "since": clock::rfc3339(holder.since),
        "expiresAt": clock::rfc3339(holder.expires_at),
    });
    match holder.mode {
        Mode::Exclusive => json["mode"] = "exclusive".into(),
        Mode::Shared => json["mode"] = "shared".into(),
        Mode::Permit { of } => json["permits"] = of.into(),
    }
    json
}

/// Forcibly releases a lock from all its holders.
async fn force(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, resource] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let resource = store.physical(resource)?;
    let locks = store.embedded("way to take a lock from its holder")?;
    let forcing = locks.force(&resource, x.deadline);
    let released = run(&store, "force_unlock", &catalogue::LOCK_RELEASE, Box::pin(forcing)).await?;
    json(&json!({ "released": released }))
}

/// Waits until all parties have arrived at a barrier.
async fn arrive(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    let store = LockStore::find(x.host, &x.names()?[0])?;
    let request = LockBody::read(x, body).await?;
    let (barrier, party) =
        (required(&request.barrier_id, "barrierId")?, required(&request.party, "party")?);
    let parties = request.parties.ok_or_else(|| malformed("parties is missing"))?;
    let (wait, barrier) = (request.wait()?, store.physical(barrier)?);
    let until = Deadline::after(&*x.host.world, wait.unwrap_or(Duration::MAX));
    let until = x.deadline_after(wait).earliest(until);
    let locks = store.embedded("barriers")?;
    let arriving = async { none_on_timeout(locks.arrive(&barrier, party, parties, until).await) };
    json(&match run(&store, "arrive", &catalogue::BARRIER, Box::pin(arriving)).await? {
        None => json!({ "success": false }),
        Some(passed) => {
            json!({ "success": true, "generation": passed.generation, "place": passed.place })
        }
    })
}

async fn barrier(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, barrier] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let physical = store.physical(barrier)?;
    let reading = store.embedded("barriers")?.barrier(&physical);
    let status = run(&store, "barrier", &catalogue::BARRIER, Box::pin(reading)).await?;
    let (parties, arrived) = (status.parties, status.arrived);
    json(&json!({ "barrierId": barrier, "parties": parties, "arrived": arrived }))
}
