//! Metadata operations shared by HTTP and gRPC: describing the runtime, setting the app's attributes, and shutdown.

use crate::{
    errors::{Fault, catalogue, malformed},
    host::{Host, Shutdown},
    names,
};
use http::HeaderMap;
use outrigger_coordination::{Profile, ProfileError};
use outrigger_proto::runtime::v1 as pb;
use std::{
    collections::BTreeMap,
    sync::{Mutex, PoisonError},
    time::Duration,
};
use tokio::sync::watch;

/// An app's metadata attributes and profile, as the registry publishes them and `metadata` shows them.
#[derive(Debug, Default)]
pub struct AppMetadata {
    /// The entries that the runtime adds.
    added: Mutex<BTreeMap<String, String>>,
    /// The app's profile: the values from the settings, overridden by those that the app has set.
    profile: watch::Sender<Profile>,
}

impl AppMetadata {
    /// Adds an entry to what `metadata` shows as `extended`.
    pub fn add(&self, key: &str, value: String) {
        let mut added = self.added.lock().unwrap_or_else(PoisonError::into_inner);
        added.insert(key.to_owned(), value);
    }

    /// Sets the initial profile, from the settings.
    pub fn introduce(&self, profile: Profile) {
        self.profile.send_replace(profile);
    }

    /// Watches the app's profile.
    #[must_use]
    pub fn profile(&self) -> watch::Receiver<Profile> {
        self.profile.subscribe()
    }

    /// Sets one entry of the profile. An entry that is too large or invalid changes nothing.
    fn set_entry(&self, entry: &str, value: &str) -> Result<(), ProfileError> {
        let mut result = Ok(());
        self.profile.send_if_modified(|profile| {
            let before = profile.clone();
            result = profile.set(entry, value);
            *profile != before
        });
        result
    }

    fn extended(&self) -> BTreeMap<String, String> {
        let mut all = self.added.lock().unwrap_or_else(PoisonError::into_inner).clone();
        all.extend(self.profile.borrow().metadata.clone());
        all.entry("daprRuntimeVersion".to_owned()).or_insert_with(|| names::API_RELEASE.to_owned());
        all
    }
}

/// The current metadata of the runtime and the app.
pub(super) fn get(host: &Host) -> pb::GetMetadataResponse {
    let components = host.components.load();
    let registered_components = components
        .registered
        .iter()
        .map(|one| pb::RegisteredComponents {
            name: one.name.clone(),
            r#type: one.type_name.clone(),
            version: one.version.clone(),
            capabilities: one.capabilities.clone(),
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
