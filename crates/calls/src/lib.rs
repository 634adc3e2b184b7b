//! # Calls: service invocation from one app to another, and to external services
//!
//! ```text
//!   address --Directory--> Target --Invoker--> policy --> AppChannel --> connection to the app
//!                                     |                   OutboundClient --> connection outside
//!                                     access list, headers, path
//! ```
//!
//! Every request to an app goes through its [`AppChannel`]: invocations, deliveries of events, health probes. Bodies
//! stream both ways and are never buffered whole; the slower side sets the pace. Calls are limited in time
//! ([`Timeouts`]) and number.
//!
//! | | what |
//! |---|---|
//! | `invoke/` | one call: headers, policy, attempts, both bodies; HTTP and gRPC |
//! | `access.rs`, `path.rs` | the access list of an app, and the form of a path that it checks |
//! | `grpc_wire.rs` | the status codes, timeouts and frames of gRPC |
//! | `directory/` | which apps and endpoints exist, and the channel to each instance |
//! | `directory/requirements.rs` | which version of an app gets a call |
//! | `identity.rs` | which request a call is, and which attempt |
//! | `peers/` | apps that another process or another host runs |
//! | `discovery/` | [`discovery`]: the endpoints behind a name, from lists, DNS and the directory |
//! | `http_client/` | connections, the outgoing request and its timeouts |
//! | `http_client/polling.rs` | [`DeferredWaker`], [`LazyTimer`]: poll a connection without needless wake-ups and timers |
//! | `outbound.rs`, `external.rs` | external services, and the instances they have |
//! | `http_client/proxies.rs`, `http_client/trust.rs`, `redirects/` | the proxies, certificates and redirects of all outgoing HTTP |
//! | `service_url.rs` | [`ServiceUrl`]: a client for external services that the runtime itself uses |
//! | `url_login.rs` | the user and password in a URL: sent as a header, and kept out of messages |
//! | `response_cache.rs` | HTTP response cache (RFC 9111) with single flight |
//! | `fallback.rs` | the response for a call whose attempts have all failed |
//! | `fault_injection.rs` | injected faults |
//! | `caller_limits.rs` | rate limits and bulkheads for each caller, route or header value |
//! | `app_health.rs` | health checks |
//! | `marks.rs` | the headers of calls from a gateway, of sessions, versions and upgrades |
//!
//! The invariant: the path that the access list checked is the path that is sent, and a request that may have reached
//! the callee is never sent a second time unless a policy says so or the method is idempotent.
//!
//! This is not a gateway with routes. It knows no header names but those of HTTP, gRPC and its own; callers supply the others as
//! values.
#![forbid(unsafe_code)]

pub mod access;
mod app_health;
mod base_url;
pub mod body;
mod call_info;
mod caller_limits;
mod directory;
pub mod discovery;
mod error;
mod external;
mod fallback;
mod fault_injection;
mod grpc_wire;
mod http_client;
pub mod identity;
mod invoke;
pub mod marks;
mod observed_body;
mod opaque;
mod outbound;
mod path;
mod peers;
mod redirects;
mod response_cache;
mod service_url;
mod work_watch;

#[cfg(test)]
mod tests;
mod url_login;

pub use access::{AccessList, Caller, Over, Refusal};
pub use app_health::{AppHealth, Health, Probe, ProbeSettings, http_probe};
pub use base_url::Base;
pub use body::{Body, BoxError};
pub use caller_limits::{CallerBulkhead, CallerLimits, CallerRateLimit, LimitKey};
pub use directory::{
    AppChannel, AppProtocol, AppTarget, Border, CallGrant, CallbackTest, Cells, ChannelSettings,
    Directory, HttpEndpoint, Instances, Lookup, LookupSettings, PODS_SUFFIX, PeerInstance,
    ProvenNamespace, Registration, RequestFilter, ResponseHook, RuntimeService, Target,
    UnknownProtocol, app_namespace, split_invocation,
};
pub use error::{CallError, Phase};
pub use external::{External, ServiceLocation};
pub use fallback::{
    Alternate, Alternates, CallFallback, FallbackSettings, GrpcFallback, ReplacedFailure,
    StaticAnswer,
};
pub use fault_injection::{FaultInjection, FaultSettings};
pub use http_client::{
    AddressScope, BadTls, BodyError, ClientTls, DeferredWaker, Dialer, IDLE_DEFAULT, LazyTimer,
    REPLAY_BYTES_MAX, STREAM_IDLE_DEFAULT, Timeouts, Trust, poll_read_in_budget, remove_headers,
    resolve, strip_hop_by_hop,
};
pub use invoke::{
    ABANDONED_AFTER, AttemptLog, CallOptions, CallPolicy, FAILURES, Forwarding, Gate, GatedCall,
    HeaderEdits, Inbound, Invocation, Invoker, StickyBy, grpc,
};
pub use marks::RETRY;
pub use opaque::Opaque;
pub use outbound::{ConnectionLimits, NoProxy, OutboundClient, OutboundSettings};
pub use path::{BadPath, CanonicalPath, PATH_BYTES_MAX};
pub use peers::{
    AppDescription, DirectRoute, PeerAddress, PeerApp, PeerConnector, PeerCredentials,
    PeerIdentity, Relay, Relayed,
};
pub use redirects::Redirects;
pub use response_cache::{HttpCache, HttpCacheSettings};
pub use service_url::ServiceUrl;
pub use url_login::{split_login, without_secrets};
pub use work_watch::{CallWatch, WatchedWork, WorkKind};

/// The header that says why a request with an idempotency key was not handled.
pub const IDEMPOTENCY: &str = "outrigger-idempotency";

/// The extension of a request that is not repeated on a new connection, although its method is idempotent.
#[derive(Clone, Copy, Debug)]
pub struct SentOnce;
