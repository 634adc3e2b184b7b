//! Which connector serves a type of configuration store.

use crate::ConnectorContext;
use outrigger_configuration::ExternalStore;
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The types of configuration stores that are served.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "postgres")]
    "configuration.postgres",
    #[cfg(feature = "postgres")]
    "configuration.postgresql",
    #[cfg(feature = "redis")]
    "configuration.redis",
];

/// Makes the store that a component describes; `None` for a type that is not in [`TYPES`].
///
/// # Errors
/// What is wrong with its settings.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    means: &ConnectorContext,
) -> Result<Option<Arc<dyn ExternalStore>>, Issue> {
    Ok(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "postgres")]
        "configuration.postgres" | "configuration.postgresql" => {
            Some(Arc::new(crate::postgres::Configuration::open(settings, means)?))
        }
        #[cfg(feature = "redis")]
        "configuration.redis" => {
            let client = crate::redis::Client::open(settings, means)?;
            Some(Arc::new(crate::redis::RedisConfiguration::new(client, Arc::clone(&means.world))))
        }
        _ => None,
    })
}
