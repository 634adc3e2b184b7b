//! [`Settings`]: what does not change while a host runs, and the tokens that requests must carry.

use crate::{body_memory::BodyMemory, names, telemetry::trace::SamplingRate};
use http::HeaderMap;
use std::{fmt, sync::Arc, time::Duration};

/// The settings that do not change while a host runs.
#[derive(Clone, Debug)]
pub struct Settings {
    /// The token that requests must carry.
    pub api_token: Option<String>,
    /// The token that requests for operators' routes must carry as well.
    pub admin_token: Option<AdminToken>,
    /// The maximum size of a body that is read into memory. Invocations stream and have no such limit.
    pub max_body_bytes: usize,
    /// The memory budget that all buffered bodies share.
    pub body_memory: Arc<BodyMemory>,
    /// The maximum size of a request head over HTTP/1.1, and of a header list over HTTP/2.
    pub max_header_bytes: usize,
    /// The maximum number of open connections; further ones wait to be accepted.
    pub max_connections: usize,
    /// The maximum number of concurrent streams on one HTTP/2 connection.
    pub max_streams: u32,
    /// The timeout of a request that sets none.
    pub request_timeout: Duration,
    /// For an invocation that sets no timeout: the wait for the response, and for each further chunk of it;
    /// [`Duration::MAX`] for no limit.
    pub call_timeout: Duration,
    /// The idle timeout of calls that may be streams of messages (gRPC, server-sent events).
    pub stream_idle_timeout: Duration,
    /// How long open connections may take to finish their requests at shutdown.
    pub drain: Duration,
    /// The share of new traces that is recorded. The only setting here that can change at runtime.
    pub sampling_rate: SamplingRate,
    /// The origins that CORS allows: empty for none, `*` for any.
    pub allowed_origins: Vec<String>,
    /// Whether to log each request at info instead of debug, whatever the configuration says.
    pub log_requests: bool,
    /// How the app is reached, as `metadata` shows it and as deliveries need it.
    pub app: AppConnection,
    /// Whether the app is asked for its subscriptions when it starts.
    pub ask_for_subscriptions: bool,
    /// Whether it is also asked while it has no broker, so that a missing one is reported.
    pub ask_without_broker: bool,
    /// Whether it is asked for its actor types.
    pub ask_for_actors: bool,
    /// Whether idempotency keys are checked, whatever the configuration says.
    pub idempotency_keys: bool,
    /// Names of the features switched on, for `metadata`.
    pub features: Vec<String>,
}

impl Default for Settings {
    fn default() -> Self {
        Self {
            api_token: None,
            admin_token: None,
            max_body_bytes: 4 * 1024 * 1024,
            body_memory: Arc::default(),
            max_header_bytes: 64 * 1024,
            max_connections: 10_000,
            max_streams: 1_000,
            request_timeout: Duration::from_secs(60),
            call_timeout: Duration::MAX,
            stream_idle_timeout: Duration::MAX,
            drain: Duration::from_secs(5),
            sampling_rate: SamplingRate::new(0.0001),
            allowed_origins: Vec::new(),
            log_requests: false,
            app: AppConnection::default(),
            ask_for_subscriptions: true,
            ask_without_broker: true,
            ask_for_actors: true,
            idempotency_keys: false,
            features: Vec::new(),
        }
    }
}

impl Settings {
    /// Whether these headers carry the API token, or no token is required.
    pub(crate) fn admits(&self, headers: &HeaderMap) -> bool {
        let expected = self.api_token.as_deref().unwrap_or_default();
        let is_expected = |presented: &http::HeaderValue| {
            constant_time_eq(presented.as_bytes(), expected.as_bytes())
        };
        expected.is_empty() || headers.get(names::API_TOKEN).is_some_and(is_expected)
    }
}

/// Compares in constant time. The length may leak; it is no secret.
pub(crate) fn constant_time_eq(presented: &[u8], expected: &[u8]) -> bool {
    let difference = presented.iter().zip(expected).fold(0, |bits, (a, b)| bits | (a ^ b));
    presented.len() == expected.len() && std::hint::black_box(difference) == 0
}

/// How the app is reached.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppConnection {
    /// The app's port; `None` for an app that only calls.
    pub port: Option<u16>,
    /// The app's address.
    pub address: String,
    /// `http`, `https`, `h2c`, `grpc` or `grpcs`.
    pub protocol: String,
    /// The maximum number of concurrent calls to the app; `None` for no limit.
    pub max_concurrency: Option<u32>,
    /// The app's health check; `None` if it has none.
    pub health: Option<AppHealthCheck>,
}

impl AppConnection {
    /// Whether the app speaks gRPC.
    #[must_use]
    pub fn is_grpc(&self) -> bool {
        matches!(self.protocol.as_str(), "grpc" | "grpcs")
    }
}

/// The settings of the app's health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppHealthCheck {
    /// The path to probe, for HTTP apps.
    pub path: String,
    /// The time between probes.
    pub interval: Duration,
    /// The timeout of a probe.
    pub timeout: Duration,
    /// The number of consecutive failures after which the app is unhealthy.
    pub threshold: u32,
}

impl Default for AppHealthCheck {
    fn default() -> Self {
        Self {
            path: "/healthz".to_owned(),
            interval: Duration::from_secs(5),
            timeout: Duration::from_millis(500),
            threshold: 3,
        }
    }
}

/// The token that operators' routes need. Its `Debug` form does not show it.
#[derive(Clone)]
pub struct AdminToken(String);

impl AdminToken {
    /// The token `text`, without the white space around it, which no header can carry. `None` if `text` is empty.
    #[must_use]
    pub fn new(text: &str) -> Option<Self> {
        (!text.is_empty()).then(|| Self(text.trim().to_owned()))
    }

    /// Whether `presented` is this token.
    #[must_use]
    pub fn is(&self, presented: &[u8]) -> bool {
        !presented.is_empty() && constant_time_eq(presented, self.0.as_bytes())
    }

    /// Whether `headers` have this token.
    pub(crate) fn is_in(&self, headers: &HeaderMap) -> bool {
        headers.get(names::ADMIN_TOKEN).is_some_and(|presented| self.is(presented.as_bytes()))
    }
}

impl fmt::Debug for AdminToken {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("AdminToken(..)")
    }
}

#[cfg(test)]
mod tests {
    use super::constant_time_eq;

    #[test]
    fn compares_every_byte() {
        assert!(constant_time_eq(b"", b""));
        assert!(constant_time_eq(b"token", b"token"));
        for wrong in [&b"Token"[..], b"tokeN", b"toke", b"tokens", b""] {
            assert!(!constant_time_eq(wrong, b"token"));
        }
    }
}
