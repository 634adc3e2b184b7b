//! [`CacheSettings`]: the settings of a cache of HTTP responses.

use super::{Early, StoreBounds};
use std::time::Duration;

/// Response cache settings.
#[derive(Clone, Debug, PartialEq)]
pub struct CacheSettings {
    /// The cache's capacity.
    pub bounds: StoreBounds,
    /// The maximum size of a body in bytes.
    pub body_max: usize,
    /// Whether the cache serves more than one user.
    pub shared: bool,
    /// The largest share by which lifetimes are randomly shortened.
    pub jitter: f64,
    /// When a response is refreshed before it expires.
    pub early: Early,
    /// The `stale-while-revalidate` of responses that do not set it.
    pub stale_while_revalidate: Duration,
    /// The `stale-if-error` of responses that do not set it.
    pub stale_if_error: Duration,
    /// The lifetime of an error response without an explicit lifetime.
    pub negative_for: Duration,
    /// The lifetime of other responses without an explicit lifetime; zero derives it from `Last-Modified`. Set it only
    /// if the target's responses are known to be shareable.
    pub fresh_for: Duration,
    /// Without `fresh_for`: the heuristic lifetime, as a share of the time since `Last-Modified`.
    pub heuristic_share: f64,
    /// The maximum heuristic lifetime.
    pub heuristic_max: Duration,
}

impl Default for CacheSettings {
    fn default() -> Self {
        Self {
            bounds: StoreBounds::default(),
            body_max: 1 << 20,
            shared: true,
            jitter: 0.1,
            early: Early::default(),
            stale_while_revalidate: Duration::ZERO,
            stale_if_error: Duration::ZERO,
            negative_for: Duration::from_secs(1),
            fresh_for: Duration::ZERO,
            heuristic_share: 0.1,
            heuristic_max: Duration::from_secs(86_400),
        }
    }
}
