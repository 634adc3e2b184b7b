//! The settings of Dapr's `consul` name resolution, in three parts: the `client`, the `query` and the `service`.

pub(crate) mod client;
mod fields;
pub(crate) mod query;
pub(crate) mod service;

pub use fields::SettingsError;

use client::ClientSettings;
use fields::Fields;
use outrigger_command::Environment;
use query::QuerySettings;
use serde_json::{Map, Value};
use service::ServiceSettings;

const KNOWN: &[&str] = &[
    "client",
    "queryOptions",
    "useCache",
    "daprPortMetaKey",
    "selfRegister",
    "selfDeregister",
    "tags",
    "meta",
    "checks",
    "advancedRegistration",
];

const PORT_KEY_DEFAULT: &str = "DAPR_PORT";

#[derive(Debug)]
pub(crate) struct Settings {
    pub(crate) client: ClientSettings,
    pub(crate) query: QuerySettings,
    /// What is registered, if anything is.
    pub(crate) service: Option<ServiceSettings>,
    /// The paths of the settings that have no effect.
    pub(crate) ignored: Vec<String>,
}

impl Settings {
    pub(crate) fn read(
        given: Map<String, Value>,
        zone: Option<&str>,
        environment: &Environment,
    ) -> Result<Self, SettingsError> {
        let mut ignored = Vec::new();
        let mut fields = Fields::new("", Some(given.into()), KNOWN, &mut ignored)?;
        let port_key = fields.text("daprPortMetaKey")?;
        let port_key = port_key.as_deref().unwrap_or(PORT_KEY_DEFAULT);

        let mut of_client = fields.section("client", client::KNOWN, &mut ignored)?;
        let query = QuerySettings::read(&mut fields, &mut of_client, port_key, &mut ignored)?;
        let client = ClientSettings::read(of_client, environment, &mut ignored)?;
        let service = ServiceSettings::read(fields, port_key, zone, &mut ignored)?;
        Ok(Self { client, query, service, ignored })
    }
}
