//! HTTP readiness probes: `healthz` and `healthz/outbound`.

use crate::{
    clock::rfc3339,
    errors::{Entry, ErrorBody, Fault, catalogue},
    host::Host,
    http::{
        Exchange, Request,
        answer::{Answer, Empty},
        document::Responses,
        json::json_as,
        query::Parameter,
    },
    outages::{Entry as Outage, State},
    reply::{ErrorCode, Reply},
};
use http::StatusCode;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::time::Duration;

crate::routes! {
    /// Says whether the runtime and its app are ready.
    Healthz: Probe PROBE V1 "healthz" {
        query: HealthQuery,
        answer: Option<Troubled>,
        handler: healthz,
    }
    /// Says whether the app's own requests can be served. This comes first, since apps wait for it at their start.
    HealthzOutbound: Probe PROBE V1 "healthz/outbound" {
        answer: Empty,
        handler: outbound,
    }
}

crate::parameters! {
    /// What a probe checks.
    HealthQuery {
        /// Fails unless this is the app's id.
        app_id: Parameter = "appid",
        /// With `true`, lists what the app depends on and is away, and fails if that is the store or a component.
        components: Parameter<bool> = "components",
    }
}

/// What an app depends on and is away.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct OutageList {
    /// One entry for each.
    pub outages: Vec<ListedOutage>,
}

/// Something that is away.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct ListedOutage {
    /// Its kind, such as `store` or `component`.
    pub kind: String,
    /// Its name.
    pub name: String,
    /// The outage in words.
    pub what: String,
    /// When it began.
    pub since: String,
    /// How long it has lasted.
    pub seconds: u64,
    /// The last error; only for a request that may use the API.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub cause: Option<String>,
}

/// The response when something is away.
#[derive(Debug, Serialize, JsonSchema)]
pub struct Troubled {
    #[serde(flatten)]
    error: Option<ErrorBody>,
    #[serde(flatten)]
    list: OutageList,
    #[serde(skip)]
    status: StatusCode,
}

impl Answer for Troubled {
    fn into_reply(self) -> Result<Reply, Fault> {
        let mut reply = json_as(self.status, &self)?;
        if let Some(error) = self.error {
            reply.extensions_mut().insert(ErrorCode(error.error_code));
        }
        Ok(reply)
    }

    fn document(responses: &mut Responses<'_>) {
        responses.json::<OutageList>(200);
        responses.json::<Self>(503);
    }
}

/// How long after the start of its first probe an answer waits for a dependency, so that a healthy one is never reported.
const FIRST_PROBE_WITHIN: Duration = Duration::from_millis(700);

async fn healthz(
    x: &Exchange<'_>,
    request: Request<'_, Healthz>,
) -> Result<Option<Troubled>, Fault> {
    let query = request.query();
    if let Some(value) = query.app_id.get()
        && *value != *x.host.app_id
    {
        let message = format!("this is the runtime of {}, not of {value}", x.host.app_id);
        return Err(Fault::new(&catalogue::HEALTH_APP_ID_MISMATCH, message));
    }

    let ready = x.host.health.is_ready();
    let readiness = respond(ready, &catalogue::HEALTH_NOT_READY, "the runtime is not ready");
    if query.components.get() == Some("true") {
        return with_outages(x, readiness, &outages(x.host).await);
    }
    readiness.map(|Empty| None)
}

/// The outages of `host`, and the dependencies that have not answered yet.
async fn outages(host: &Host) -> Vec<Outage> {
    let is_new = |outage: &Outage| {
        outage.state == State::Unknown && outage.duration(&*host.world) < FIRST_PROBE_WITHIN
    };
    loop {
        let mut troubles = host.outages().troubles(&host.app_id);
        if !troubles.iter().any(is_new) {
            troubles.retain(|outage| matches!(outage.state, State::Unavailable | State::Unknown));
            return troubles;
        }
        host.world.sleep(Duration::from_millis(5)).await;
    }
}

/// Adds `outages` to the answer. A callee or a breaker does not fail it: an app without traffic would never find out
/// that they work again, and each outage would spread to the callers' callers.
fn with_outages(
    x: &Exchange<'_>,
    readiness: Result<Empty, Fault>,
    outages: &[Outage],
) -> Result<Option<Troubled>, Fault> {
    if outages.is_empty() {
        return readiness.map(|Empty| None);
    }

    // Causes name addresses and files.
    let is_trusted = x.host.settings.admits(&x.parts.headers);
    let mut listed = Vec::new();
    let mut failing = Vec::new();
    for outage @ Outage { kind, name, cause, .. } in outages {
        let what = kind.outage_sentence(name);
        let since = rfc3339(outage.since.wall);
        let seconds = outage.duration(&*x.host.world).as_secs();
        let cause = is_trusted.then(|| cause.clone());
        let sentence = match &cause {
            Some(cause) => format!("{what} since {since}: {cause}"),
            None => format!("{what} since {since}"),
        };
        listed.push(ListedOutage {
            kind: kind.word().to_owned(),
            name: name.to_string(),
            what,
            since,
            seconds,
            cause,
        });
        if kind.is_probed() {
            failing.push(sentence);
        }
    }

    let entry = &catalogue::HEALTH_COMPONENT_UNREACHABLE;
    let fault = readiness.and(respond(failing.is_empty(), entry, &failing.join("; "))).err();
    let status = fault.as_ref().map_or(StatusCode::OK, Fault::http);
    Ok(Some(Troubled {
        error: fault.as_ref().map(Fault::body),
        list: OutageList { outages: listed },
        status,
    }))
}

async fn outbound(x: &Exchange<'_>, _: Request<'_, HealthzOutbound>) -> Result<Empty, Fault> {
    let ready = x.host.health.is_outbound_ready();
    respond(ready, &catalogue::OUTBOUND_HEALTH_NOT_READY, "the runtime cannot serve calls yet")
}

fn respond(ready: bool, entry: &'static Entry, message: &str) -> Result<Empty, Fault> {
    if ready { Ok(Empty) } else { Err(Fault::new(entry, message)) }
}
