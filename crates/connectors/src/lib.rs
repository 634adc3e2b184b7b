//! # Connectors: state, events, locks, configuration, secrets and bindings in external systems
//!
//! Each system has a folder and a [Cargo feature](build_features) of the same name. `state.rs` and its siblings map component
//! types to connectors; the traits that connectors implement are in the blocks' own crates.
//!
//! Connectors connect lazily, so an unavailable system does not block start-up, and reconnect after a lost connection.
//! Errors are reported within [`CONNECT_WITHIN`], with the cause and without secrets.
//!
//! | file | what |
//! |---|---|
//! | `metadata/` | the metadata keys of each component type |
//! | `sharing.rs` | when two subscribers share a consumer group by accident |
//! | `claim_check/` | large payloads in a folder or in S3 |
//! | `kafka/backlog.rs`, `kafka/origin.rs` | how partitions share memory; which topic an offset belongs to |
//! | `kafka/start.rs`, `kafka/assignment.rs` | where a consumer group begins; when it gives up a partition |
#![deny(unsafe_code)]
#![cfg_attr(
    not(all(feature = "redis", feature = "vault")),
    allow(unused_variables, unreachable_code, reason = "a block may have no connector to open")
)]

#[cfg(any(feature = "kafka", feature = "rabbitmq"))]
mod absence;
#[cfg(feature = "kafka")]
mod aws_signature;
pub mod bindings;
pub mod build_features;
mod capabilities;
#[cfg(feature = "cassandra")]
pub mod cassandra;
pub mod claim_check;
pub mod configuration;
mod http_service;
#[cfg(any(feature = "vault", feature = "kubernetes", feature = "kafka"))]
mod json_service;
#[cfg(feature = "kafka")]
pub mod kafka;
#[cfg(feature = "kubernetes")]
pub mod kubernetes;
pub mod locks;
pub mod metadata;
#[cfg(feature = "nats")]
mod nats;
pub mod pluggable;
#[cfg(feature = "postgres")]
pub mod postgres;
pub mod pubsub;
#[cfg(feature = "rabbitmq")]
mod rabbitmq;
#[cfg(feature = "redis")]
pub mod redis;
pub mod secrets;
#[cfg(any(feature = "redis", feature = "nats", feature = "kafka", feature = "rabbitmq"))]
mod sharing;
pub mod state;
#[cfg(feature = "vault")]
mod vault;

use outrigger_kernel::{BoxFuture, World};
use outrigger_resources::{Issue, Settings};
use outrigger_server::factory::Connectors;
use std::{
    path::Path,
    sync::{Arc, OnceLock, Weak},
    time::Duration,
};

/// Default connect timeout.
pub const CONNECT_WITHIN: Duration = Duration::from_secs(5);

/// Finds out whether an external system answers. The error is the cause, without secrets.
pub type Ping = Arc<dyn Fn() -> BoxFuture<'static, Result<(), String>> + Send + Sync>;

/// What a connector needs beside the settings of its component.
#[derive(Clone)]
pub struct ConnectorContext {
    /// Clocks, randomness and tasks.
    pub world: Arc<dyn World>,
    /// The component's name.
    pub component: Arc<str>,
    /// The component's version, such as `v1`: some systems have another layout for each.
    pub version: Arc<str>,
    /// Where the component is declared: file, line and column, for messages.
    pub declared: Arc<str>,
    /// The app that uses the component.
    pub app_id: Arc<str>,
    /// The connection to the program that implements the component, if it is a pluggable component.
    pub plugged: Option<Arc<pluggable::Link>>,
    /// Where the connector leaves the ping of its system, if that has one.
    pub ping: Weak<OnceLock<Ping>>,
}

/// The function `open` of `state.rs` or one of its siblings.
type Open<T> = fn(&str, &Settings<'_>, &ConnectorContext) -> Result<Option<T>, Issue>;

impl ConnectorContext {
    /// All connectors, for the factory of this component.
    #[must_use]
    pub fn into_connectors(self) -> Connectors {
        let mut connectors = Connectors::default();
        self.add_to(&mut connectors, state::open);
        self.add_to(&mut connectors, pubsub::open);
        self.add_to(&mut connectors, locks::open);
        self.add_to(&mut connectors, configuration::open);
        self.add_to(&mut connectors, secrets::open);
        self.add_to(&mut connectors, bindings::open);
        connectors.add(move |component, settings| {
            let base = component.origin.file.parent().unwrap_or(Path::new(""));
            claim_check::open(settings, base, &self)
        });
        connectors
    }

    fn add_to<T: 'static>(&self, connectors: &mut Connectors, open: Open<T>) {
        let context = self.clone();
        connectors.add(move |component, settings| {
            open(&component.type_name.to_ascii_lowercase(), settings, &context)
        });
    }

    /// Offers `ping`, which is given a clone of `client` for each call.
    pub fn offer_ping<C, E, F>(&self, client: &C, ping: impl Fn(C) -> F + Send + Sync + 'static)
    where
        C: Clone + Send + Sync + 'static,
        E: std::error::Error + 'static,
        F: Future<Output = Result<(), E>> + Send + 'static,
    {
        if let Some(slot) = self.ping.upgrade() {
            let client = client.clone();
            slot.get_or_init(|| {
                Arc::new(move || {
                    let answer = ping(client.clone());
                    Box::pin(async move { answer.await.map_err(|error| error.to_string()) })
                })
            });
        }
    }

    /// The component with its file and line, for error messages.
    #[must_use]
    pub fn origin(&self) -> String {
        format!("(component {}, {})", self.component, self.declared)
    }
}

impl std::fmt::Debug for ConnectorContext {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "ConnectorContext({} of {})", self.component, self.app_id)
    }
}

/// Installs the runtime's rustls crypto provider as the process default. The binary links two providers, and libraries that
/// rely on the default would panic.
#[cfg(any(feature = "redis", feature = "nats"))]
fn install_crypto_provider() {
    // Fails if a provider is already installed.
    drop(rustls::crypto::aws_lc_rs::default_provider().install_default());
}

/// Whether this build has a connector for components of type `type_name`.
#[must_use]
pub fn serves(type_name: &str) -> bool {
    built_types().any(|built| built.eq_ignore_ascii_case(type_name))
}

/// Whether a complete build has a connector for components of type `type_name`. What is decided by this does not change with
/// the features of a build.
#[must_use]
pub fn has_connector(type_name: &str) -> bool {
    serves(type_name) || build_features::missing_for(type_name).is_some()
}

fn built_types() -> impl Iterator<Item = &'static str> {
    let blocks = [
        configuration::TYPES,
        locks::TYPES,
        state::TYPES,
        pubsub::TYPES,
        secrets::TYPES,
        bindings::TYPES,
    ];
    blocks.into_iter().flatten().copied()
}
