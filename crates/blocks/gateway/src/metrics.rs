//! What is recorded of each request and each relayed connection: metrics, a span and a line in the log.

use http::{HeaderValue, StatusCode, request::Parts};
use outrigger_kernel::{Mono, whole_micros};
use outrigger_server::{
    Host,
    metrics::{
        AtomicCounter, AtomicGauge, AtomicHistogram, Handles, LabelNames, LabelValue, of_component,
    },
    trace::{AttributeValue, FinishedSpan, SpanKind, SpanStatus, Started, Trace},
};
use std::{
    net::{IpAddr, SocketAddr},
    sync::{Arc, OnceLock},
};

const ROUTE: LabelNames<1> = of_component(["route"]);
const RESULT: LabelNames<3> = of_component(["route", "status", "code"]);
const OUTCOME: LabelNames<2> = of_component(["route", "result"]);
const SENDER: LabelNames<2> = of_component(["route", "from"]);

outrigger_server::families! {
    requests: Counters<3> = "outrigger_gateway_requests", RESULT, "Requests of clients; code is that of a refusal by the gateway";
    latency: Histograms<1> = "outrigger_gateway_latency", ROUTE, latency_ms, "The time until a response begins, in milliseconds";
    mirrored: Counters<2> = "outrigger_gateway_mirrored", OUTCOME, "Copies of requests for mirrors: sent, failed or dropped";
    violations: Counters<1> = "outrigger_gateway_contract_violations", ROUTE, "Requests that break their OpenAPI document and are passed on";
    connections: Counters<2> = "outrigger_gateway_connections", OUTCOME, "Connections at TCP and TLS listeners that have ended or were refused";
    open_connections: Gauges<1> = "outrigger_gateway_open_connections", ROUTE, "The open connections of a TCP or TLS route";
    relayed_bytes: Counters<2> = "outrigger_gateway_relayed_bytes", SENDER, "Bytes that a TCP or TLS route has passed on, from the client or the backend";
    backends_down: Gauges<1> = "outrigger_gateway_backends_down", ROUTE, "The backends of a TCP or TLS route that accept no connections";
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
    if logs_each(host) {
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

fn logs_each(host: &Host) -> bool {
    host.settings.log_requests || host.configuration.load().api_logging.enabled == Some(true)
}

/// How a connection at a TCP or TLS listener has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) enum Outcome {
    Closed,
    Reset,
    Idle,
    Drained,
    BadHello,
    NoRoute,
    Forbidden,
    Full,
    NoBackend,
    Unavailable,
}

impl Outcome {
    fn label(self) -> &'static str {
        match self {
            Self::Closed => "closed",
            Self::Reset => "reset",
            Self::Idle => "idle",
            Self::Drained => "drained",
            Self::BadHello => "bad_hello",
            Self::NoRoute => "no_route",
            Self::Forbidden => "forbidden",
            Self::Full => "full",
            Self::NoBackend => "no_backend",
            Self::Unavailable => "unavailable",
        }
    }
}

/// The metrics of a TCP or TLS route. Each is looked up in its family once, when it is first needed.
#[derive(Debug)]
pub(crate) struct RouteMetrics {
    name: Arc<str>,
    ended: Handles<Outcome, AtomicCounter>,
    open: OnceLock<AtomicGauge>,
    bytes: OnceLock<[AtomicCounter; 2]>,
}

impl RouteMetrics {
    pub(crate) fn new(name: Arc<str>) -> Self {
        Self { name, ended: Handles::default(), open: OnceLock::new(), bytes: OnceLock::new() }
    }

    /// The counters for what clients send, and for what backends send.
    pub(crate) fn bytes(&self, host: &Host) -> [AtomicCounter; 2] {
        let find = |from: &'static str| {
            let families: &Families = host.metrics.families();
            families.relayed_bytes.of(host.metrics.labels(), [(&self.name).into(), from.into()])
        };
        self.bytes.get_or_init(|| ["client", "backend"].map(find)).clone()
    }

    /// The gauge of its open connections.
    pub(crate) fn open(&self, host: &Host) -> &AtomicGauge {
        self.open.get_or_init(|| {
            let families: &Families = host.metrics.families();
            families.open_connections.of(host.metrics.labels(), [(&self.name).into()])
        })
    }
}

/// A connection at a TCP or TLS listener, as far as it has got.
pub(crate) struct Relayed {
    pub(crate) began: Mono,
    pub(crate) client: SocketAddr,
    pub(crate) route: Option<Arc<RouteMetrics>>,
    pub(crate) backend: Option<Arc<str>>,
}

pub(crate) fn relayed(host: &Host, connection: &Relayed, outcome: Outcome) {
    let result = outcome.label();
    let name = connection.route.as_ref().map(|route| &route.name);
    let find = || {
        let families: &Families = host.metrics.families();
        let label = name.map_or("".into(), LabelValue::from);
        families.connections.of(host.metrics.labels(), [label, result.into()])
    };
    match &connection.route {
        Some(route) => route.ended.with(outcome, find, |counter| counter.add(1)),
        None => find().add(1),
    }

    if logs_each(host) {
        tracing::info!(
            target: "outrigger::api",
            client = %connection.client,
            route = name.map(|name| &**name),
            backend = connection.backend.as_deref(),
            result,
            duration_us = whole_micros(host.world.mono().since(connection.began)),
            "gateway connection ended"
        );
    }
}

pub(crate) fn backends_down(host: &Host, route: &Arc<str>, count: usize) {
    let families: &Families = host.metrics.families();
    families.backends_down.of(host.metrics.labels(), [route.into()]).set(count as u64);
}
