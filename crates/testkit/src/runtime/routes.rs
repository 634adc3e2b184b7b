//! The test routes. `docs/reference/testing.md` describes them.

use super::{
    AppPlan, Runtime,
    clock::{Target, WaitLimits},
    error::RouteError,
    journal::Entry,
    message::{error_response, json_response},
    stubs::{Stub, fits_method, fits_path},
};
use crate::{
    fault::fits,
    fault_kind::FaultKind,
    messages::{Finished, Interactions, NOT_SETTLED, PendingFaults, ROUTES},
};
use http::{Response, StatusCode, request::Parts};
use outrigger_calls::{Body, body};
use outrigger_kernel::{Wall, World, sandbox};
use outrigger_resources::json::{Json, without_bom};
use outrigger_server::{clock, http::Query};
use outrigger_settings::{Layers, app::AppSettings};
use serde::{
    Deserialize, Deserializer,
    de::{DeserializeOwned, Error as _},
};
use serde_json::json;
use std::{sync::Arc, time::Duration};

const BODY_BYTES_MAX: usize = 16 << 20;
const DAY: Duration = Duration::from_secs(24 * 60 * 60);
const HORIZON: Duration = DAY.saturating_mul(90);
/// Times are kept in 64 bits of nanoseconds.
const SKIPPED_MAX: Duration = DAY.saturating_mul(36_525);
const APPS_MAX: usize = 200;

fn invalid(why: impl ToString) -> RouteError {
    RouteError::Invalid(why.to_string())
}

/// A duration such as `30d`, or a number of seconds.
#[derive(Clone, Copy)]
struct Span(Duration);

impl<'de> Deserialize<'de> for Span {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        super::seconds_or_span(&Json::deserialize(deserializer)?.into_text())
            .map(Self)
            .map_err(D::Error::custom)
    }
}

/// The body of `settle`, `advance` and `finish`.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct ClockRequest {
    timeout: Option<Span>,
    quiet: Option<Span>,
    by: Option<Span>,
    to: Option<String>,
    within: Option<Span>,
}

pub(super) async fn handle(runtime: &Arc<Runtime>, head: Parts, content: Body) -> Response<Body> {
    let error = match route(runtime, &head, content).await {
        Ok(json) => return json_response(StatusCode::OK, &json),
        Err(error) => error,
    };
    let (status, code) = match error {
        RouteError::Invalid(_) => (StatusCode::BAD_REQUEST, "ERR_TEST_REQUEST"),
        RouteError::NoRoute => (StatusCode::NOT_FOUND, "ERR_TEST_REQUEST"),
        RouteError::NotSettled(_) => (StatusCode::GATEWAY_TIMEOUT, NOT_SETTLED),
        RouteError::JournalFull | RouteError::Store(_) | RouteError::Internal(_) => {
            (StatusCode::INTERNAL_SERVER_ERROR, "ERR_TEST_RUNTIME")
        }
    };
    error_response(status, code, &error.to_string())
}

async fn route(runtime: &Arc<Runtime>, head: &Parts, content: Body) -> Result<Json, RouteError> {
    let content = body::collect(content, BODY_BYTES_MAX).await.map_err(invalid)?;
    let query = head.uri.query().unwrap_or_default();
    let journal = &runtime.journal;
    let pending = || Json::of(&PendingFaults { pending: journal.pending_faults() });
    match (head.method.as_str(), head.uri.path().trim_start_matches(ROUTES)) {
        ("GET", "runtime") => return Ok(Json::of(&runtime.ready_line())),
        ("GET", "clock") => {}
        ("POST", verb @ ("settle" | "advance" | "finish")) => {
            return move_clock(runtime, verb, parse(&content)?).await;
        }
        ("POST", "skip-backoff") => runtime.skip_backoff().await?,
        ("POST", "stubs") => add_stub(runtime, parse(&content)?).await?,
        ("POST", "faults") => journal.arm(parse(&content)?),
        ("GET", "faults") => return Ok(pending()),
        ("DELETE", "faults") => {
            let before = pending();
            journal.disarm();
            return Ok(before);
        }
        ("GET", "calls") => return calls(journal.entries().ok_or(RouteError::JournalFull)?, query),
        ("GET", "interactions") => {
            let entries = journal.entries().ok_or(RouteError::JournalFull)?;
            return Ok(Json::of(&Interactions {
                interactions: entries.into_iter().map(|entry| entry.interaction).collect(),
            }));
        }
        ("GET", "events") => {
            let [pubsub, topic] = parameters(query, ["pubsub", "topic"])?;
            let mut events = runtime.published_events().await?;
            events.retain(|event| fits(&pubsub, &event.pubsub) && fits(&topic, &event.topic));
            return Ok(Json::from(json!({})).with("events", Json::of(&events)));
        }
        _ => return Err(RouteError::NoRoute),
    }
    Ok(json!({ "now": now(runtime) }).into())
}

fn now(runtime: &Runtime) -> String {
    clock::rfc3339(runtime.world.wall())
}

fn parse<T: DeserializeOwned>(content: &[u8]) -> Result<T, RouteError> {
    let content = without_bom(content).trim_ascii();
    serde_json::from_slice(if content.is_empty() { b"{}" } else { content }).map_err(invalid)
}

/// The values of the query parameters `names`. Any other is refused, since a misspelt filter would let a test pass.
fn parameters<const N: usize>(query: &str, names: [&str; N]) -> Result<[String; N], RouteError> {
    if let Some((other, _)) = Query(query).pairs().find(|(name, _)| !names.contains(&&**name)) {
        return Err(invalid(format!("there is no parameter {other}, only {}", names.join(", "))));
    }
    Ok(names.map(|name| Query(query).get(name).unwrap_or_default().into_owned()))
}

async fn move_clock(
    runtime: &Runtime,
    verb: &str,
    request: ClockRequest,
) -> Result<Json, RouteError> {
    let world = &*runtime.world;
    let limits = WaitLimits {
        since: world.mono(),
        timeout: request.timeout.map_or(runtime.timeout, |timeout| timeout.0),
        quiet: request.quiet.map_or(Duration::ZERO, |quiet| quiet.0),
    };
    let after = |span: Duration| -> Result<Wall, RouteError> {
        if sandbox::skipped(world).saturating_add(span) > SKIPPED_MAX {
            return Err(invalid("the clock moves by at most 100 years"));
        }
        Ok(world.wall().plus(span))
    };

    // A span counts from here, so that it includes the timers that the work in flight is about to set.
    runtime.settle(limits).await?;
    match (verb, request.by, request.to) {
        ("settle", None, None) => {}
        ("advance", Some(by), None) => {
            after(by.0)?;
            runtime.advance(Target::Skipped(by.0), limits).await?;
        }
        ("advance", None, Some(to)) => {
            let to = clock::instant(&to).ok_or_else(|| {
                invalid(format!("{to:?} is not a time such as 2030-01-31T09:00:00Z"))
            })?;
            if to < world.wall() {
                return Err(invalid(format!(
                    "the clock cannot go back, and it is {}",
                    now(runtime)
                )));
            }
            runtime.advance(Target::Time(after(to.since(world.wall()))?), limits).await?;
        }
        ("finish", None, None) => {
            let horizon = after(request.within.map_or(HORIZON, |within| within.0))?;
            let unfinished = runtime.finish(horizon, limits).await?;
            return Ok(Json::of(&Finished { now: now(runtime), unfinished }));
        }
        _ => {
            return Err(invalid(
                "advance needs either `by` or `to`, and settle and finish take neither",
            ));
        }
    }
    Ok(json!({ "now": now(runtime) }).into())
}

/// The requests that have reached their targets.
fn calls(entries: Vec<Entry>, query: &str) -> Result<Json, RouteError> {
    let [target, method, path] = parameters(query, ["target", "method", "path"])?;
    let mut calls = Vec::new();
    for Entry { interaction, request, .. } in entries {
        let Some(request) = request else { continue };
        let was_stopped = matches!(
            interaction.fault,
            Some(FaultKind::Fail | FaultKind::Outage | FaultKind::Late | FaultKind::KillBefore)
        );
        if !was_stopped
            && fits(&target, &interaction.to)
            && fits_method(&method, &request.method)
            && fits_path(&path, &request.path)
        {
            let call = Json::of(&request)
                .with("from", json!(interaction.from))
                .with("target", json!(interaction.to));
            calls.push(call.with("status", json!(interaction.status)));
        }
    }
    Ok(Json::from(json!({})).with("calls", Json::Array(calls)))
}

async fn add_stub(runtime: &Arc<Runtime>, stub: Stub) -> Result<(), RouteError> {
    stub.response().map_err(invalid)?;
    let target = &stub.target;
    if target.is_empty() || target.contains('/') {
        return Err(invalid(
            "a stub needs a target: the name of an app, an endpoint or a binding, or a host without https://",
        ));
    } else if runtime.world.externals.stub_address(target).is_none() {
        return Err(invalid(format!("{target} is real, as --real says")));
    }

    match runtime.apps().iter().find(|app| app.id() == target) {
        Some(app)
            if app.sidecar.settings().channel.as_ref().is_none_or(|channel| channel.is_grpc()) =>
        {
            return Err(invalid(format!(
                "{target} is not called over HTTP; replace all of it with --stub {target}"
            )));
        }
        None if !runtime.world.externals.has(target) => add_stub_app(runtime, target).await?,
        _ => {}
    }
    runtime.stubs.add(stub);
    Ok(())
}

/// Adds an app that the run file does not have.
pub(super) async fn add_stub_app(runtime: &Arc<Runtime>, id: &str) -> Result<(), RouteError> {
    let apps = runtime.apps();
    if apps.len() >= APPS_MAX {
        return Err(invalid(format!("a test runtime has at most {APPS_MAX} apps")));
    }
    let mut settings = AppSettings::read(&Layers::default(), id, true)
        .map_err(|failure| invalid(failure.what()))?;
    settings.namespace.clone_from(&apps[0].sidecar.settings().namespace);
    let app = Box::pin(runtime.add_stub(AppPlan { settings, command: None })).await;
    app.map_err(|failure| invalid(failure.what()))?.until_started().await;
    Ok(())
}
