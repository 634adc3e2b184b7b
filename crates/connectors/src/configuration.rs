//! Which connector serves a type of configuration store.

use crate::ConnectorContext;
use outrigger_configuration::ExternalStore;
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The supported configuration store types.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "postgres")]
    "configuration.postgres",
    #[cfg(feature = "postgres")]
    "configuration.postgresql",
    #[cfg(feature = "redis")]
    "configuration.redis",
];

/// Creates the store that a component describes; `None` for a type that is not in [`TYPES`].
///
/// # Errors
/// If a setting is missing or invalid.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    context: &ConnectorContext,
) -> Result<Option<Arc<dyn ExternalStore>>, Issue> {
    Ok(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "postgres")]
        "configuration.postgres" | "configuration.postgresql" => {
            Some(Arc::new(crate::postgres::Configuration::open(settings, context)?))
        }
        #[cfg(feature = "redis")]
        "configuration.redis" => {
            let client = crate::redis::RedisClient::open(settings, context)?;
            Some(Arc::new(crate::redis::RedisConfiguration::new(
                client,
                Arc::clone(&context.world),
            )))
        }
        _ => None,
    })
}
