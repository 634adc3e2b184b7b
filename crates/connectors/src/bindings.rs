//! Which connector serves a type of binding.

use crate::{ConnectorContext, http_service::HttpService, pluggable};
use outrigger_bindings::Binding;
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The supported binding types.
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
    #[cfg(feature = "rabbitmq")]
    "bindings.rabbitmq",
];

/// Creates the binding that a component describes; `None` for a type that is not in [`TYPES`]. Returns both input and
/// output if the system has both: the caller starts the one that the component's `direction` selects.
///
/// # Errors
/// If a setting is missing or invalid.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    context: &ConnectorContext,
) -> Result<Option<Binding>, Issue> {
    if let Some(link) = &context.plugged {
        return Ok(Some(pluggable::bindings::open(link)));
    }
    Ok(Some(match type_name.to_ascii_lowercase().as_str() {
        "bindings.http" => {
            let service = HttpService::open(settings, context)?;
            Binding { output: Some(Arc::new(service)), input: None }
        }
        #[cfg(feature = "redis")]
        "bindings.redis" => {
            let client = crate::redis::RedisClient::open(settings, context)?;
            let binding = crate::redis::RedisBinding::new(client, Arc::clone(&context.world));
            Binding { output: Some(Arc::new(binding)), input: None }
        }
        #[cfg(feature = "postgres")]
        "bindings.postgres" | "bindings.postgresql" => crate::postgres::binding(settings, context)?,
        #[cfg(feature = "kafka")]
        "bindings.kafka" => crate::kafka::open_binding(settings, context)?,
        #[cfg(feature = "rabbitmq")]
        "bindings.rabbitmq" => crate::rabbitmq::open_binding(settings, context)?,
        _ => return Ok(None),
    }))
}
