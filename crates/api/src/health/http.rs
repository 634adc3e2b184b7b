//! HTTP readiness probes: `healthz` and `healthz/outbound`.

use crate::{
    errors::{Entry, Fault, catalogue},
    host::Host,
    server::http::{
        Exchange, Reply, empty,
        route::{PROBE, Route, V1, route},
    },
};
use futures_util::future::{join_all, select_ok};
use outrigger_kernel::{Deadline, within};
use outrigger_resources::type_catalog::HostPort;
use std::time::Duration;
use tokio::net::TcpStream;

pub(crate) static ROUTES: &[Route] = &[
    route(PROBE, V1, "healthz", "Healthz", |x, _| Box::pin(healthz(x))),
    route(PROBE, V1, "healthz/outbound", "HealthzOutbound", |x, _| Box::pin(async { outbound(x) })),
];

/// The timeout for connecting to a component's external system: below the one second that probes commonly wait.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(700);

async fn healthz(x: &Exchange<'_>) -> Result<Reply, Fault> {
    if let Some(value) = x.query.get("appid")
        && *value != *x.host.app_id
    {
        let message = format!("this is the runtime of {}, not of {value}", x.host.app_id);
        return Err(Fault::new(&catalogue::HEALTH_APP_ID_MISMATCH, message));
    }
    let ready = x.host.health.is_ready();
    if ready && x.query.get("components").is_some_and(|value| *value == *"true") {
        let names = unreachable(x.host).await;
        let message = format!("no connection to the systems of these components: {names}");
        return respond(names.is_empty(), &catalogue::HEALTH_COMPONENT_UNREACHABLE, &message);
    }
    respond(ready, &catalogue::HEALTH_NOT_READY, "the runtime is not ready")
}

/// The names of the components whose external system is unreachable at all of its addresses.
async fn unreachable(host: &Host) -> String {
    let components = host.components.load_full();
    let due = Deadline::after(&*host.world, CONNECT_TIMEOUT);
    let external = components.registered.iter().filter(|component| !component.addresses.is_empty());
    let checks = external.map(async |component| {
        let connecting = |at: &HostPort| Box::pin(TcpStream::connect((at.host.clone(), at.port)));
        let connected = select_ok(component.addresses.iter().map(connecting));
        let reached = within(&*host.world, due, connected).await.is_ok_and(|first| first.is_ok());
        (!reached).then_some(&*component.name)
    });
    join_all(checks).await.into_iter().flatten().collect::<Vec<_>>().join(", ")
}

fn outbound(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let ready = x.host.health.is_outbound_ready();
    respond(ready, &catalogue::OUTBOUND_HEALTH_NOT_READY, "the runtime cannot serve calls yet")
}

fn respond(ready: bool, entry: &'static Entry, message: &str) -> Result<Reply, Fault> {
    if ready { Ok(empty()) } else { Err(Fault::new(entry, message)) }
}
