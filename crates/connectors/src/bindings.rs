//! Which connector serves a type of binding.

use crate::{ConnectorContext, http_service::HttpService, pluggable};
use outrigger_bindings::Binding;
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The types of bindings that are served.
pub const TYPES: &[&str] = &[
    "bindings.http",
    #[cfg(feature = "redis")]
    "bindings.redis",
    #[cfg(feature = "postgres")]
    "bindings.postgres",
    #[cfg(feature = "postgres")]
    "bindings.postgresql",
    #[cfg(feature = "kafka")]
    "bindings.kafka",
];

/// Makes the binding that a component describes; `None` for a type that is not in [`TYPES`]. Both directions are given where
/// the system has both: the caller starts the one that the component's `direction` asks for.
///
/// # Errors
/// What is wrong with its settings.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    means: &ConnectorContext,
) -> Result<Option<Binding>, Issue> {
    if let Some(link) = &means.plugged {
        return Ok(Some(pluggable::bindings::open(link)));
    }
    Ok(Some(match type_name.to_ascii_lowercase().as_str() {
        "bindings.http" => {
            let service = HttpService::open(settings, means)?;
            Binding { output: Some(Arc::new(service)), input: None }
        }
        #[cfg(feature = "redis")]
        "bindings.redis" => {
            let client = crate::redis::Client::open(settings, means)?;
            let binding = crate::redis::RedisBinding::new(client, Arc::clone(&means.world));
            Binding { output: Some(Arc::new(binding)), input: None }
        }
        #[cfg(feature = "postgres")]
        "bindings.postgres" | "bindings.postgresql" => crate::postgres::binding(settings, means)?,
        #[cfg(feature = "kafka")]
        "bindings.kafka" => crate::kafka::open_binding(settings, means)?,
        _ => return Ok(None),
    }))
}
