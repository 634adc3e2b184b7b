//! HTTP route of the service registry: lists the instances of all apps or of one, with long polling.

use super::operation::{HostStatus, RegisteredNode, read};
use crate::{
    clock,
    errors::Fault,
    server::http::{
        Exchange, Reply,
        json::json,
        route::{ALPHA1, GET, Route, app_route},
    },
};
use outrigger_coordination::App;
use outrigger_kernel::{Deadline, Wall};
use serde_json::{Value, json};
use std::time::Duration;

/// How long a request waits for a change by default.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);

pub(crate) static ROUTES: &[Route] =
    &[app_route(GET, ALPHA1, "registry/{app?}", "GetRegistry", |x, _| Box::pin(get(x)))];

/// With `after`, a long poll until the registry changes.
async fn get(x: &Exchange<'_>) -> Result<Reply, Fault> {
    let app = &*x.names()?[0];
    let (after, wait) = x.seen()?;
    let until = x.deadline.earliest(Deadline::after(&*x.host.world, wait.unwrap_or(DEFAULT_WAIT)));
    let after = after.map(|after| (after, until));
    let (revision, nodes) = read(x.host, after).await?;
    let (id, namespace) = app.split_once('.').map_or((app, None), |(id, ns)| (id, Some(ns)));
    let matches = |one: &App| {
        app.is_empty()
            || (one.id == id && namespace.is_none_or(|ns| or_default(&one.namespace) == ns))
    };
    let mut instances = Vec::new();
    for node in &nodes {
        instances.extend(
            node.apps.iter().filter(|app| matches(app)).map(|app| instance_json(node, app)),
        );
    }
    let mut body = json!({ "revision": revision, "instances": instances });
    if app.is_empty() {
        let hosts = x.host.registry.get().map(|view| (view.hosts)()).unwrap_or_default();
        body["hosts"] = hosts.iter().map(host).collect();
    }
    json(&body)
}

fn host(HostStatus { address, silent_for, skew }: &HostStatus) -> Value {
    json!({
        "host": address,
        "silentMs": millis(*silent_for),
        "clockSkewMs": skew.map(|skew| skew.ahead_ms),
        "clockSkewWithinMs": skew.map(|skew| millis(skew.within)),
    })
}

fn millis(time: Duration) -> u64 {
    u64::try_from(time.as_millis()).unwrap_or(u64::MAX)
}

fn or_default(namespace: &str) -> &str {
    if namespace.is_empty() { "default" } else { namespace }
}

fn instance_json(node: &RegisteredNode, app: &App) -> Value {
    let suspected = node.status.as_ref().is_some_and(|status| status.suspected);
    let profile = &app.profile;
    let health = match (suspected, &app.protocol, profile.ready) {
        (true, ..) => "silent",
        (_, None, _) => "not-callable",
        (_, _, false) => "unready",
        _ if !profile.unready.is_empty() => "partly-ready",
        _ => "ready",
    };
    let mut json = json!({
        "appId": app.id,
        "namespace": or_default(&app.namespace),
        "health": health,
        "weight": profile.weight,
        "metadata": profile.metadata,
        "process": node.instance.id,
        "pid": node.instance.pid,
        "incarnation": node.incarnation,
        "since": clock::rfc3339(Wall(node.instance.since_ms)),
        "runtimeVersion": node.instance.version,
        "own": node.own,
    });
    if let Some(protocol) = &app.protocol {
        json["protocol"] = json!(protocol);
    }
    if !profile.unready.is_empty() {
        json["unready"] = json!(profile.unready);
    }
    for (name, word) in [("zone", &profile.zone), ("version", &profile.version)] {
        if !word.is_empty() {
            json[name] = json!(word);
        }
    }
    if let Some(status) = &node.status {
        json["silentMs"] = json!(millis(status.silence));
        json["suspicions"] = json!(status.suspicions);
        json["clockSkewMs"] = json!(status.skew.map(|skew| skew.ahead_ms));
    }
    json
}
