//! # Consul: name resolution, and the registration of apps
//!
//! ```text
//!   nameResolution.configuration --settings--> Consul --+-- a Source for each called app --> the Lookup of `calls`
//!                                                       '-- a Registration for each own app --> keep_registered
//! ```
//!
//! | file | what |
//! |---|---|
//! | `settings/` | Dapr's settings and Consul's variables, checked |
//! | `agent.rs` | requests to the agent's HTTP API |
//! | `credentials.rs` | the token and the certificates, from files that may change |
//! | `catalog.rs` | which of the listed instances get calls |
//! | `lookups.rs` | the source of each app: polling, blocking queries, and what counts as an outage |
//! | `registration.rs` | the service that an app is registered as, and its address |
//! | `registrar.rs` | the loop that keeps the agent's entry current |
//! | `checks.rs` | what the agent's checks say about that entry |
//!
//! The invariant: nothing here waits for the agent on behalf of a start or a cached call, and no message has a token.
//!
//! Consul is not trusted with identity. It supplies addresses, and mutual TLS decides who is there.
#![forbid(unsafe_code)]

mod agent;
mod catalog;
mod checks;
mod credentials;
mod lookups;
mod registrar;
mod registration;
mod settings;
#[cfg(test)]
mod tests;

pub use agent::AgentError;
pub use checks::FailingCheck;
pub use credentials::CredentialsError;
pub use lookups::FailingLookups;
pub use registrar::{AppStatus, RoundError, Standing, keep_registered};
pub use registration::{Instance, Registration, RegistrationError};
pub use settings::SettingsError;

use agent::{Agent, HttpAgent};
use lookups::Lookups;
use outrigger_calls::discovery::AppSources;
use outrigger_command::Environment;
use outrigger_kernel::World;
use serde_json::{Map, Value};
use settings::{Settings, service::ServiceSettings};
use std::sync::Arc;
use tokio::sync::watch;

/// The meta key with the namespace of an instance.
const NAMESPACE_KEY: &str = "OUTRIGGER_NAMESPACE";
/// The meta key with its zone.
const ZONE_KEY: &str = "OUTRIGGER_ZONE";

/// A configured resolver. It reads no file and opens no connection before it is used.
#[derive(Debug)]
pub struct Consul {
    agent: Arc<dyn Agent>,
    lookups: Lookups,
    service: Option<ServiceSettings>,
    ignored: Vec<String>,
}

impl Consul {
    /// Reads the settings of the resolver. `zone` is that of this machine.
    ///
    /// # Errors
    /// [`SettingsError`] for the first invalid setting or variable.
    pub fn new(
        given: Map<String, Value>,
        zone: Option<&str>,
        environment: &Environment,
        world: &Arc<dyn World>,
    ) -> Result<Self, SettingsError> {
        let settings = Settings::read(given, zone, environment)?;
        let agent = HttpAgent::new(settings.client.clone(), Arc::clone(world));
        Ok(Self::with_agent(settings, Arc::new(agent), Arc::clone(world)))
    }

    fn with_agent(settings: Settings, agent: Arc<dyn Agent>, world: Arc<dyn World>) -> Self {
        let lookups = Lookups::new(settings.query, Arc::clone(&agent), world);
        Self { agent, lookups, service: settings.service, ignored: settings.ignored }
    }

    /// The paths of the given settings that have no effect.
    #[must_use]
    pub fn ignored_settings(&self) -> &[String] {
        &self.ignored
    }

    /// Where apps are looked up.
    #[must_use]
    pub fn sources(&self) -> Arc<dyn AppSources> {
        Arc::new(self.lookups.clone())
    }

    /// Watches the failing lookups. The channel closes when the resolver and its sources are dropped.
    #[must_use]
    pub fn failing_lookups(&self) -> watch::Receiver<FailingLookups> {
        self.lookups.failing()
    }

    /// Whether the settings ask for a registration.
    #[must_use]
    pub fn registers(&self) -> bool {
        self.service.is_some()
    }

    /// How `instance` is to be registered; `None` if the settings ask for no registration.
    ///
    /// # Errors
    /// [`RegistrationError`] if other hosts could not call the instance.
    pub fn registration(
        &self,
        instance: Instance,
    ) -> Result<Option<Registration>, RegistrationError> {
        let Some(service) = &self.service else { return Ok(None) };
        Registration::new(Arc::clone(&self.agent), service.clone(), instance).map(Some)
    }
}
