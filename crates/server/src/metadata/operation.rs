//! Metadata operations shared by HTTP and gRPC: describing the runtime, setting the app's attributes, and shutdown.

use crate::{
    errors::{Fault, catalogue, malformed},
    host::{Host, Shutdown},
    names,
};
use http::HeaderMap;
use outrigger_coordination::ProfileError;
use outrigger_proto::runtime::v1 as pb;
use std::time::Duration;

/// The current metadata of the runtime and the app.
pub(super) fn get(host: &Host) -> pb::GetMetadataResponse {
    let components = host.components.load();
    let registered_components = components
        .registered
        .iter()
        .map(|component| pb::RegisteredComponents {
            name: component.name.clone(),
            r#type: component.type_name.clone(),
            version: component.version.clone(),
            capabilities: component.capabilities.clone(),
        })
        .collect();

    let named = |name: &String| pb::MetadataResiliency { name: name.clone() };
    let mut metadata = pb::GetMetadataResponse {
        id: host.app_id.to_string(),
        registered_components,
        extended_metadata: host.metadata.extended(),
        http_endpoints: components
            .endpoints
            .iter()
            .map(|name| pb::MetadataHttpEndpoint { name: name.clone() })
            .collect(),
        app_connection_properties: Some(app_connection(host)),
        runtime_version: names::API_RELEASE.to_owned(),
        enabled_features: host.settings.features.clone(),
        actor_runtime: Some(pb::ActorRuntime {
            runtime_status: pb::actor_runtime::ActorRuntimeStatus::Disabled.into(),
            ..pb::ActorRuntime::default()
        }),
        resiliencies: components.resiliencies.iter().map(named).collect(),
        ..pb::GetMetadataResponse::default()
    };
    host.blocks.diagnostics().for_each(|block| block.add_metadata(host, &mut metadata));
    metadata
}

/// Sets a metadata attribute of the app.
pub(super) fn set(host: &Host, key: &str, value: &str) -> Result<(), Fault> {
    if key.is_empty() {
        return Err(malformed("the metadata entry has no key"));
    }
    host.metadata.set_entry(key, value).map_err(|error| {
        let entry = match error {
            ProfileError::TooMuch => &catalogue::METADATA_TOO_LARGE,
            _ => &catalogue::METADATA_VALUE,
        };
        Fault::new(entry, error.to_string())
    })
}

/// Asks the binary to shut down: gracefully, unless `headers` force it.
pub(super) fn shut_down(host: &Host, headers: &HeaderMap) {
    let force = headers.get(names::FORCE_SHUTDOWN);
    let force = force.is_some_and(|value| value.as_bytes().eq_ignore_ascii_case(b"true"));
    (host.on_shutdown)(if force { Shutdown::Force } else { Shutdown::Graceful });
}

fn app_connection(host: &Host) -> pb::AppConnectionProperties {
    let app = &host.settings.app;
    // If the port was discovered after the app started, only the channel has it.
    let port = host.app.as_ref().map(|channel| channel.target().port).or(app.port);
    pb::AppConnectionProperties {
        port: port.map_or(0, i32::from),
        protocol: app.protocol.clone(),
        channel_address: app.address.clone(),
        max_concurrency: app.max_concurrency.map_or(0, |n| i32::try_from(n).unwrap_or(i32::MAX)),
        health: app.health.as_ref().map(|health| pb::AppConnectionHealthProperties {
            health_check_path: if app.is_grpc() { String::new() } else { health.path.clone() },
            health_probe_interval: go_duration(health.interval),
            health_probe_timeout: go_duration(health.timeout),
            health_threshold: i32::try_from(health.threshold).unwrap_or(i32::MAX),
        }),
    }
}

/// A duration as Go prints it: `500ms`, `5s`.
fn go_duration(duration: Duration) -> String {
    let millis = duration.as_millis();
    if millis.is_multiple_of(1000) { format!("{}s", millis / 1000) } else { format!("{millis}ms") }
}
