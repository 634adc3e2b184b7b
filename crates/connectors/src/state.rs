//! Which connector serves a type of state store.

use crate::{ConnectorContext, pluggable::state::PluggableStore};
use outrigger_resources::{Issue, Settings};
use outrigger_state::ExternalStore;
use std::sync::Arc;

/// The types of state stores that are served.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "redis")]
    "state.redis",
    #[cfg(feature = "postgres")]
    "state.postgres",
    #[cfg(feature = "postgres")]
    "state.postgresql",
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
    if let Some(link) = &means.plugged {
        return Ok(Some(Arc::new(PluggableStore(Arc::clone(link)))));
    }
    Ok(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "redis")]
        "state.redis" => {
            let client = crate::redis::Client::open(settings, means)?;
            Some(Arc::new(crate::redis::RedisState::new(client, Arc::clone(&means.world))))
        }
        #[cfg(feature = "postgres")]
        "state.postgres" | "state.postgresql" => {
            Some(Arc::new(crate::postgres::StateStore::open(settings, means)?))
        }
        _ => None,
    })
}
