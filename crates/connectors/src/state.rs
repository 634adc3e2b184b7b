//! Which connector serves a type of state store.

pub use crate::capabilities::{CASSANDRA, REDIS_CLUSTER, TRANSACTIONAL};

use crate::{ConnectorContext, pluggable::state::PluggableStore};
use outrigger_resources::{Issue, Settings};
use outrigger_state::ExternalStore;
use std::sync::Arc;

/// The supported state store types.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "redis")]
    "state.redis",
    #[cfg(feature = "postgres")]
    "state.postgres",
    #[cfg(feature = "postgres")]
    "state.postgresql",
    #[cfg(feature = "cassandra")]
    "state.cassandra",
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
    if let Some(link) = &context.plugged {
        return Ok(Some(Arc::new(PluggableStore::new(Arc::clone(link)))));
    }
    Ok(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "redis")]
        "state.redis" => {
            let client = crate::redis::RedisClient::open(settings, context)?;
            Some(Arc::new(crate::redis::RedisState::new(
                client.for_writes(),
                Arc::clone(&context.world),
            )))
        }
        #[cfg(feature = "postgres")]
        "state.postgres" | "state.postgresql" => {
            Some(Arc::new(crate::postgres::StateStore::open(settings, context)?))
        }
        #[cfg(feature = "cassandra")]
        "state.cassandra" => {
            Some(Arc::new(crate::cassandra::CassandraStore::open(settings, context)?))
        }
        _ => None,
    })
}
