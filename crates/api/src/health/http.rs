//! HTTP readiness probes: `healthz` and `healthz/outbound`.

use super::outages::{Entry as Outage, State};
use crate::{
    clock::rfc3339,
    errors::{Entry, Fault, catalogue},
    host::Host,
    server::http::{
        ErrorCode, Exchange, Reply, empty,
        json::json_as,
        route::{PROBE, Route, V1, app_route},
    },
};
use http::StatusCode;
use serde_json::json;
use std::time::Duration;

pub(crate) static ROUTES: &[Route] = &[
    app_route(PROBE, V1, "healthz", "Healthz", |x, _| Box::pin(healthz(x))),
    app_route(PROBE, V1, "healthz/outbound", "HealthzOutbound", |x, _| {
        Box::pin(async { outbound(x) })
    }),
];

/// How long after the start of its first probe an answer waits for a dependency, so that a healthy one is never reported.
const FIRST_PROBE_WITHIN: Duration = Duration::from_millis(700);

async fn healthz(x: &Exchange<'_>) -> Result<Reply, Fault> {
    if let Some(value) = x.query.get("appid")
        && *value != *x.host.app_id
    {
        let message = format!("this is the runtime of {}, not of {value}", x.host.app_id);
        return Err(Fault::new(&catalogue::HEALTH_APP_ID_MISMATCH, message));
    }
    let ready = x.host.health.is_ready();
    let plain = respond(ready, &catalogue::HEALTH_NOT_READY, "the runtime is not ready");
    if x.query.get("components").is_some_and(|value| *value == *"true") {
        return with_outages(x, plain, &outages(x.host).await);
    }
    plain
}

/// The outages of `host`, and the dependencies that have not answered yet.
async fn outages(host: &Host) -> Vec<Outage> {
    let is_new = |one: &Outage| {
        one.state == State::Unknown && one.duration(&*host.world) < FIRST_PROBE_WITHIN
    };
    loop {
        let mut troubles = host.outages().troubles(&host.app_id);
        if !troubles.iter().any(is_new) {
            troubles.retain(|one| matches!(one.state, State::Away | State::Unknown));
            return troubles;
        }
        host.world.sleep(Duration::from_millis(5)).await;
    }
}

/// Adds `outages` to the answer. A callee or a breaker does not fail it: an app without traffic would never find out
/// that they work again, and each outage would spread to the callers' callers.
fn with_outages(
    x: &Exchange<'_>,
    plain: Result<Reply, Fault>,
    outages: &[Outage],
) -> Result<Reply, Fault> {
    if outages.is_empty() {
        return plain;
    }
    // Causes name addresses and files.
    let is_trusted = x.host.settings.admits(&x.parts.headers);
    let (mut listed, mut failing) = (Vec::new(), Vec::new());
    for outage @ Outage { kind, name, cause, .. } in outages {
        let ([what, _], since) = (kind.sentences(name), rfc3339(outage.since.0));
        let seconds = outage.duration(&*x.host.world).as_secs();
        let mut one = json!({ "kind": kind.word(), "name": name, "what": what, "since": since, "seconds": seconds });
        let mut sentence = format!("{what} since {since}");
        if is_trusted {
            one["cause"] = cause.as_str().into();
            sentence = format!("{sentence}: {cause}");
        }
        listed.push(one);
        failing.extend(kind.is_probed().then_some(sentence));
    }
    let unreachable = &catalogue::HEALTH_COMPONENT_UNREACHABLE;
    let fault = plain.and(respond(failing.is_empty(), unreachable, &failing.join("; "))).err();
    let mut body = fault.as_ref().map_or_else(|| json!({}), Fault::to_json);
    body["outages"] = listed.into();
    let mut reply = json_as(fault.as_ref().map_or(StatusCode::OK, Fault::http), &body)?;
    if let Some(fault) = fault {
        reply.extensions_mut().insert(ErrorCode(fault.code()));
    }
    Ok(reply)
}

fn outbound(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let ready = x.host.health.is_outbound_ready();
    respond(ready, &catalogue::OUTBOUND_HEALTH_NOT_READY, "the runtime cannot serve calls yet")
}

fn respond(ready: bool, entry: &'static Entry, message: &str) -> Result<Reply, Fault> {
    if ready { Ok(empty()) } else { Err(Fault::new(entry, message)) }
}
