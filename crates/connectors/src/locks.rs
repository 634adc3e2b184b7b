//! Which connector serves a type of lock store.

use crate::ConnectorContext;
use outrigger_coordination::ExternalLocks;
use outrigger_resources::{Issue, Settings};
use std::sync::Arc;

/// The types of lock stores that are served.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "redis")]
    "lock.redis",
];

/// Makes the lock store that a component describes; `None` for a type that is not in [`TYPES`].
///
/// # Errors
/// What is wrong with its settings.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    means: &ConnectorContext,
) -> Result<Option<Arc<dyn ExternalLocks>>, Issue> {
    Ok(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "redis")]
        "lock.redis" => {
            let client = crate::redis::Client::open(settings, means)?;
            Some(Arc::new(crate::redis::RedisLocks(client)))
        }
        _ => None,
    })
}
