//! The settings of a channel.

use crate::http_client::PoolSettings;
use http::{HeaderName, HeaderValue};
use std::time::Duration;

/// How an app is called.
#[derive(Clone, Debug)]
pub struct ChannelSettings {
    /// The maximum number of calls in flight; `None` for [`ChannelSettings::CALLS_MAX`].
    pub max_concurrency: Option<u32>,
    /// How many more calls may wait; further ones are rejected.
    pub queue: u32,
    /// Headers set on every request, such as the app's token.
    pub headers: Vec<(HeaderName, HeaderValue)>,
    /// The connect timeout; it applies even if the call has more time.
    pub connect_timeout: Duration,
    /// How long a connection may be unused before it is closed.
    pub idle_for: Duration,
}

impl ChannelSettings {
    /// The default limit on calls in flight.
    pub const CALLS_MAX: u32 = 4096;
}

impl Default for ChannelSettings {
    fn default() -> Self {
        Self {
            max_concurrency: None,
            queue: 4096,
            headers: Vec::new(),
            connect_timeout: PoolSettings::CONNECT_TIMEOUT,
            idle_for: PoolSettings::IDLE_FOR,
        }
    }
}
