//! HTTP route of the service registry: lists the instances of all apps or of one, with long polling.

use super::{
    messages::{AppInstance, Heartbeats, OtherHost, RegistryListing},
    operation::read,
};
use crate::{
    clock,
    errors::Fault,
    host::registry_view::RegisteredNode,
    http::{Exchange, Request, answer::Json, query::LongPoll},
    peer_status::HostStatus,
};
use outrigger_coordination::App;
use outrigger_kernel::{Deadline, Wall, namespace_or_default, whole_millis};
use std::time::Duration;

/// How long a request waits for a change by default.
const DEFAULT_WAIT: Duration = Duration::from_secs(30);

crate::routes! {
    /// Lists the instances of one app, or of all. With `after`, the request waits until the registry changes.
    GetRegistry: Read GET ALPHA1 "registry/{app?}" {
        console: Metrics,
        query: LongPoll,
        answer: Json<RegistryListing>,
        handler: get,
    }
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetRegistry>,
) -> Result<Json<RegistryListing>, Fault> {
    let app = &*request.path()?[0];
    let (after, wait) = request.query().parse()?;
    let until = x.deadline.earliest(Deadline::after(&*x.host.world, wait.unwrap_or(DEFAULT_WAIT)));
    let after = after.map(|after| (after, until));
    let (revision, nodes) = read(x.host, after).await?;
    let (id, namespace) = app.split_once('.').map_or((app, None), |(id, ns)| (id, Some(ns)));
    let matches = |registered: &App| {
        app.is_empty()
            || (registered.id == id
                && namespace.is_none_or(|ns| namespace_or_default(&registered.namespace) == ns))
    };
    let mut instances = Vec::new();
    for node in &nodes {
        instances
            .extend(node.apps.iter().filter(|app| matches(app)).map(|app| instance(node, app)));
    }

    let hosts = || x.host.registry.get().map(|view| (view.hosts)()).unwrap_or_default();
    let hosts = app.is_empty().then(|| hosts().iter().map(host).collect());
    Ok(Json(RegistryListing { revision, instances, hosts }))
}

fn host(HostStatus { address, silent_for, skew }: &HostStatus) -> OtherHost {
    OtherHost {
        host: address.clone(),
        silent_ms: whole_millis(*silent_for),
        clock_skew_ms: skew.map(|skew| skew.ahead_ms),
        clock_skew_within_ms: skew.map(|skew| whole_millis(skew.within)),
    }
}

fn instance(node: &RegisteredNode, app: &App) -> AppInstance {
    let suspected = node.status.as_ref().is_some_and(|status| status.suspected);
    let profile = &app.profile;
    let health = match (suspected, &app.protocol, profile.ready) {
        (true, ..) => "silent",
        (_, None, _) => "not-callable",
        (_, _, false) => "unready",
        _ if !profile.unready.is_empty() => "partly-ready",
        _ => "ready",
    };

    let non_empty = |word: &String| (!word.is_empty()).then(|| word.clone());
    AppInstance {
        app_id: app.id.clone(),
        namespace: namespace_or_default(&app.namespace).to_owned(),
        health: health.to_owned(),
        weight: profile.weight,
        metadata: profile.metadata.clone(),
        process: node.instance.id.clone(),
        pid: node.instance.pid,
        incarnation: node.incarnation,
        since: clock::rfc3339(Wall(node.instance.since_ms)),
        runtime_version: node.instance.version.clone(),
        own: node.own,
        protocol: app.protocol.clone(),
        unready: profile.unready.iter().cloned().collect(),
        zone: non_empty(&profile.zone),
        version: non_empty(&profile.version),
        heartbeats: node.status.as_ref().map(|status| Heartbeats {
            silent_ms: whole_millis(status.silence),
            suspicions: status.suspicions,
            clock_skew_ms: status.skew.map(|skew| skew.ahead_ms),
        }),
    }
}
