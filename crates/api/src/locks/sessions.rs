//! HTTP routes for lock sessions: a client opens one and keeps it alive with heartbeats, and with it all locks held under
//! it.

use crate::{
    clock,
    errors::{Fault, catalogue, malformed},
    locks::LockStore,
    server::http::{
        Exchange, Reply,
        json::{json, object},
    },
};
use http::StatusCode;
use outrigger_calls::Body;
use outrigger_coordination::{Alive, SessionError};
use serde::{Deserialize, Serialize};
use std::time::Duration;
use tonic::Code;

#[derive(Serialize)]
#[serde(rename_all = "camelCase")]
struct SessionResponse<'a> {
    session: &'a str,
    #[serde(skip_serializing_if = "Option::is_none")]
    name: Option<String>,
    fencing_token: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    since: Option<String>,
    expires_at: String,
}

impl<'a> SessionResponse<'a> {
    fn of(session: &'a str, alive: &Alive) -> Self {
        let (fencing_token, expires_at) = (alive.token, clock::rfc3339(alive.expires_at));
        Self { session, name: None, fencing_token, since: None, expires_at }
    }
}

pub(super) async fn open(x: &Exchange<'_>, body: Body) -> Result<Reply, Fault> {
    #[derive(Deserialize)]
    #[serde(rename_all = "camelCase")]
    struct SessionBody {
        #[serde(default)]
        name: Option<String>,
        expiry_in_seconds: f64,
    }
    let store = LockStore::find(x.host, &x.names()?[0])?;
    let request: SessionBody = object(x, body, "a valid session request").await?;
    let ttl = Duration::try_from_secs_f64(request.expiry_in_seconds)
        .map_err(|_| malformed("expiryInSeconds is not a number above 0"))?;
    let name = request.name.unwrap_or_else(|| x.host.app_id.to_string());
    let opening = store.embedded("sessions")?.open_session(&name, ttl, x.deadline);
    let session = run(&store, "open_session", Box::pin(opening)).await?;
    let alive = Alive { token: session.token, expires_at: session.expires_at };
    json(&SessionResponse::of(&session.id, &alive))
}

/// Renews a session (a heartbeat).
pub(super) async fn renew(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, id] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let renewing = store.embedded("sessions")?.sessions().renew(id, x.deadline);
    json(&SessionResponse::of(id, &run(&store, "renew_session", Box::pin(renewing)).await?))
}

pub(super) async fn status(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let [store, id] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let sessions = store.embedded("sessions")?.sessions();
    let reading = async { sessions.status(id, x.deadline).await?.ok_or(SessionError::Gone) };
    let status = run(&store, "session", Box::pin(reading)).await?;
    json(&SessionResponse {
        name: Some(status.name),
        since: Some(clock::rfc3339(status.since)),
        ..SessionResponse::of(id, &status.alive)
    })
}

/// Closes a session and releases the locks held under it.
pub(super) async fn close(x: &Exchange<'_>) -> Result<Reply, Fault> {
    #[derive(Serialize)]
    struct CloseResponse {
        closed: bool,
    }
    let [store, id] = &x.names()?;
    let store = LockStore::find(x.host, store)?;
    let closing = store.embedded("sessions")?.close_session(id, x.deadline);
    json(&CloseResponse { closed: run(&store, "close_session", Box::pin(closing)).await? })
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
            SessionError::Gone => fault(&catalogue::SESSION_GONE),
            SessionError::TooMany => fault(&catalogue::SESSION)
                .status(StatusCode::SERVICE_UNAVAILABLE, Code::ResourceExhausted),
            SessionError::Store(ref failure) => fault(&catalogue::SESSION).of_store(failure),
        }
    })
}
