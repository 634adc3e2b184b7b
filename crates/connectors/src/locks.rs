//! Which connector serves a type of lock store.

use crate::ConnectorContext;
use outrigger_coordination::ExternalLocks;
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The supported lock store types.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "redis")]
    "lock.redis",
];

/// Creates the lock store that a component describes; `None` for a type that is not in [`TYPES`].
///
/// # Errors
/// If a setting is missing or invalid.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    context: &ConnectorContext,
) -> Result<Option<Arc<dyn ExternalLocks>>, Issue> {
    Ok(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "redis")]
        "lock.redis" => {
            let client = crate::redis::RedisClient::open(settings, context)?;
            Some(Arc::new(crate::redis::RedisLocks(client.for_writes())))
        }
        _ => None,
    })
}
