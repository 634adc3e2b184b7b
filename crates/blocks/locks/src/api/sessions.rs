//! HTTP routes for lock sessions: a client opens one and keeps it alive with heartbeats, and with it all locks held under
//! it.

use crate::api::{LockStore, codes};
use http::StatusCode;
use outrigger_coordination::{Alive, SessionError};
use outrigger_server::{
    clock,
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, json::parse_object},
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tonic::Code;

routes! {
    /// Opens a session. Locks that are held under it last as long as it does.
    OpenSession: App POST ALPHA1 "sessions/{store}" {
        api: "lock",
        json: SessionBody,
        answer: Json<LockSession>,
        handler: open,
    }
    /// Renews a session, and with it all its locks.
    RenewSession: App POST ALPHA1 "sessions/{store}/{id}" {
        api: "lock",
        answer: Json<LockSession>,
        handler: renew,
    }
    /// Returns a session.
    GetSession: Read GET ALPHA1 "sessions/{store}/{id}" {
        api: "lock",
        answer: Json<LockSession>,
        handler: status,
    }
    /// Closes a session, and releases the locks that are held under it.
    CloseSession: App DELETE ALPHA1 "sessions/{store}/{id}" {
        api: "lock",
        answer: Json<ClosedSession>,
        handler: close,
    }
}

/// A session to open.
#[derive(Debug, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct SessionBody {
    /// A name for people; by default the app's id.
    #[serde(default)]
    pub name: Option<String>,
    /// How long it lasts unless it is renewed.
    pub expiry_in_seconds: f64,
}

/// A session under which locks are held.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
pub struct LockSession {
    /// Its id.
    pub session: String,
    /// Its name; only when the session is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub name: Option<String>,
    /// Its fencing token.
    pub fencing_token: u64,
    /// When it was opened; only when the session is read.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub since: Option<String>,
    /// When it expires unless it is renewed.
    pub expires_at: String,
}

/// The result of closing a session.
#[derive(Debug, Serialize, JsonSchema)]
pub struct ClosedSession {
    /// Whether it was still open.
    pub closed: bool,
}

impl LockSession {
    fn of(session: &str, alive: &Alive) -> Self {
        let fencing_token = alive.token;
        let expires_at = clock::rfc3339(alive.expires_at);
        Self { session: session.to_owned(), name: None, fencing_token, since: None, expires_at }
    }
}

async fn open(
    x: &Exchange<'_>,
    request: Request<'_, OpenSession>,
) -> Result<Json<LockSession>, Fault> {
    let [store] = request.path()?;
    let store = LockStore::find(x.host, &store)?;
    let request = request.json_with(|body| parse_object(body, "a valid session request")).await?;
    let ttl = Duration::try_from_secs_f64(request.expiry_in_seconds)
        .map_err(|_| malformed("expiryInSeconds is not a number above 0"))?;
    let name = request.name.unwrap_or_else(|| x.host.app_id.to_string());
    let opening = store.embedded("sessions")?.open_session(&name, ttl, x.deadline);
    let session = run(&store, "open_session", Box::pin(opening)).await?;
    let alive = Alive { token: session.token, expires_at: session.expires_at };
    Ok(Json(LockSession::of(&session.id, &alive)))
}

async fn renew(
    x: &Exchange<'_>,
    request: Request<'_, RenewSession>,
) -> Result<Json<LockSession>, Fault> {
    let [store, id] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let renewing = store.embedded("sessions")?.sessions().renew(id, x.deadline);
    Ok(Json(LockSession::of(id, &run(&store, "renew_session", Box::pin(renewing)).await?)))
}

async fn status(
    x: &Exchange<'_>,
    request: Request<'_, GetSession>,
) -> Result<Json<LockSession>, Fault> {
    let [store, id] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let sessions = store.embedded("sessions")?.sessions();
    let reading = async { sessions.status(id, x.deadline).await?.ok_or(SessionError::Gone) };
    let status = run(&store, "session", Box::pin(reading)).await?;
    Ok(Json(LockSession {
        name: Some(status.name),
        since: Some(clock::rfc3339(status.since)),
        ..LockSession::of(id, &status.alive)
    }))
}

async fn close(
    x: &Exchange<'_>,
    request: Request<'_, CloseSession>,
) -> Result<Json<ClosedSession>, Fault> {
    let [store, id] = &request.path()?;
    let store = LockStore::find(x.host, store)?;
    let closing = store.embedded("sessions")?.close_session(id, x.deadline);
    Ok(Json(ClosedSession { closed: run(&store, "close_session", Box::pin(closing)).await? }))
}

/// Runs a session operation, records its metrics and maps its error.
async fn run<T>(
    store: &LockStore<'_>,
    operation: &'static str,
    work: impl Future<Output = Result<T, SessionError>>,
) -> Result<T, Fault> {
    store.counted(operation, work).await.map_err(|error| {
        let fault = |entry| store.fault(entry, &error);
        match error {
            SessionError::Name(_) | SessionError::Ttl(_) => malformed(&error.to_string()),
            SessionError::Gone => fault(&codes::SESSION_GONE),
            SessionError::TooMany => fault(&codes::SESSION)
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::ResourceExhausted),
            SessionError::Store(ref failure) => fault(&codes::SESSION).of_store(failure),
        }
    })
}
