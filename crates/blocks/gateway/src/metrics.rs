//! What is recorded of each request: metrics, a span and a line in the log.

use http::{HeaderValue, StatusCode, request::Parts};
use outrigger_kernel::whole_micros;
use outrigger_server::{
    Host,
    metrics::{AtomicCounter, AtomicHistogram, Handles, LabelNames, LabelValue, of_component},
    trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus, Started, Trace},
};
use std::{net::IpAddr, sync::Arc};

const ROUTE: LabelNames<1> = of_component(["route"]);
const RESULT: LabelNames<3> = of_component(["route", "status", "code"]);
const COPY: LabelNames<2> = of_component(["route", "result"]);

outrigger_server::families! {
    requests: Counters<3> = "outrigger_gateway_requests", RESULT, "Requests of clients; code is that of a refusal by the gateway";
    latency: Histograms<1> = "outrigger_gateway_latency", ROUTE, latency_ms, "The time until a response begins, in milliseconds";
    mirrored: Counters<2> = "outrigger_gateway_mirrored", COPY, "Copies of requests for mirrors: sent, failed or dropped";
    violations: Counters<1> = "outrigger_gateway_contract_violations", ROUTE, "Requests that break their OpenAPI document and are passed on";
}

pub(crate) fn violation(host: &Host, route: &str, detail: &str) {
    host.metrics
        .families::<Families>()
        .violations
        .of(host.metrics.labels(), [LabelValue::shared(route)])
        .add(1);
    tracing::info!(route, detail, "a request breaks the contract of its route");
}

pub(crate) fn mirrored(host: &Host, route: &str, result: &str) {
    host.metrics
        .families::<Families>()
        .mirrored
        .of(host.metrics.labels(), [route, result].map(LabelValue::shared))
        .add(1);
}

/// The metrics of the requests of one rule, by status and code of refusal. Finding them in their families takes a shared lock.
pub(crate) type RuleMetrics =
    Handles<(StatusCode, Option<&'static str>), (AtomicCounter, AtomicHistogram)>;

/// A request whose response begins.
pub(crate) struct Served<'a> {
    pub(crate) started: Started,
    pub(crate) trace: &'a Trace,
    pub(crate) head: &'a Parts,
    pub(crate) client: IpAddr,
    pub(crate) request_id: Option<&'a HeaderValue>,
    /// The name and the metrics of its rule, if one has matched.
    pub(crate) rule: Option<(&'a Arc<str>, &'a RuleMetrics)>,
    pub(crate) status: StatusCode,
    /// The code of a refusal by the gateway.
    pub(crate) code: Option<&'static str>,
}

pub(crate) fn served(host: &Host, served: Served<'_>) {
    let Served { started, trace, head, client, request_id, rule, status, code } = served;
    let took = started.elapsed(&*host.world);
    let route = rule.map_or("", |(name, _)| &**name);
    let find = || {
        let families: &Families = host.metrics.families();
        let app = host.metrics.labels();
        let label = rule.map_or("".into(), |(name, _)| LabelValue::from(name));
        let result = [label.clone(), status.as_u16().into(), code.unwrap_or_default().into()];
        (families.requests.of(app, result), families.latency.of(app, [label]))
    };
    let record = |(requests, latency): &(AtomicCounter, AtomicHistogram)| {
        requests.add(1);
        latency.observe(took);
    };
    match rule {
        Some((_, metrics)) => metrics.with((status, code), find, record),
        None => record(&find()),
    }

    let method = head.method.as_str();
    let path = head.uri.path();
    if host.settings.log_requests || host.configuration.load().api_logging.enabled == Some(true) {
        let trace_id = format!("{:032x}", trace.context.trace_id);
        let duration_us = whole_micros(took);
        let request_id = request_id.and_then(|id| id.to_str().ok());
        tracing::info!(
            target: "outrigger::api",
            trace_id,
            request_id,
            %client,
            method,
            path,
            route,
            code = status.as_u16(),
            error = code,
            duration_us,
            "gateway called"
        );
    }

    if trace.context.sampled {
        let status_code = AttributeValue::Number(status.as_u16().into());
        host.telemetry.span(FinishedSpan {
            name: format!("{method} {route}").into(),
            kind: SpanKind::Server,
            app_id: Arc::clone(&host.app_id),
            context: trace.context,
            parent: trace.parent,
            start: started.wall(),
            duration: took,
            attributes: vec![
                ("http.request.method", method.into()),
                ("http.route", route.into()),
                ("url.path", path.into()),
                ("http.response.status_code", status_code),
            ],
            status: if status.is_server_error() {
                SpanStatus::Error(code.unwrap_or(status.as_str()).to_owned())
            } else {
                SpanStatus::Unset
            },
            links: Vec::new(),
        });
    }
}
