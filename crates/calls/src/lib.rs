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
//! Each module uses only those below it in this table.
//!
//! | | what |
//! |---|---|
//! | `relay.rs` | [`Relay`]: the calls that other processes make to the apps of this one |
//! | `invoke/` | one call: headers, policy, cache, attempts and fallback; HTTP and gRPC |
//! | `response_cache.rs`, `fallback.rs`, `fault_injection.rs` | the settings and the state of these parts of a policy |
//! | `service_url.rs` | [`ServiceUrl`]: a client for external services that the runtime itself uses |
//! | `outbound/` | the client for external services, and their redirects |
//! | `failover.rs`, `balancing.rs` | which instance gets an attempt, and which is next if that one is not reached |
//! | `directory/` | which apps and external services exist, their instances, and which version gets a call |
//! | `app_health.rs` | health checks |
//! | `channel/` | [`AppChannel`]: the way to one instance, with its filter, gate and inbound limits |
//! | `peers/` | the protocol and the routes to apps that another process or another host runs |
//! | `caller_limits.rs` | rate limits and bulkheads for each caller, route or header value |
//! | `http_client/` | connections, with their proxies and certificates; the outgoing request and its timeouts |
//! | `http_client/polling.rs` | [`DeferredWaker`], [`LazyTimer`]: poll a connection without needless wake-ups and timers |
//! | `discovery/` | [`discovery`]: the endpoints behind a name, from lists and DNS |
//! | `outcome.rs` | the class of a response, and the result of a call under a policy |
//! | `grpc_error.rs`, `grpc_wire.rs` | the status codes, timeouts and frames of gRPC |
//! | `access.rs`, `path.rs` | the access list of an app, and the form of a path that it checks |
//! | `identity.rs` | which request a call is, and which attempt |
//! | `url_login.rs` | the user and password in a URL: sent as a header, and kept out of messages |
//! | `http1_wire.rs` | the parts of HTTP/1.1 that the server uses too |
//! | `hpack.rs` | which header values stay out of the table of an HTTP/2 connection |
//! | `rare_headers.rs` | [`RareHeaders`]: cheap look-ups of headers that most requests do not have |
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
mod app_protocol;
mod balancing;
mod base_url;
pub mod body;
mod call_info;
mod caller_limits;
mod channel;
mod directory;
pub mod discovery;
mod error;
mod failover;
mod fallback;
mod fault_injection;
mod grpc_error;
mod grpc_wire;
mod header_value;
mod hpack;
pub mod http1_wire;
mod http_client;
pub mod identity;
mod invoke;
pub mod marks;
mod observed_body;
mod opaque;
mod outbound;
mod outcome;
mod path;
mod peers;
mod rare_headers;
mod relay;
mod response_cache;
mod service_url;
mod url_login;
mod work_watch;

#[cfg(test)]
mod tests;

pub use access::{AccessList, Caller, Over, Refusal};
pub use app_health::{AppHealth, Health, Probe, ProbeSettings, http_probe};
pub use app_protocol::{AppProtocol, UnknownProtocol};
pub use balancing::StickyBy;
pub use base_url::Base;
pub use body::{Body, BoxError};
pub use caller_limits::{CallerBulkhead, CallerLimits, CallerRateLimit, LimitKey};
pub use channel::{
    ABANDONED_AFTER, AppChannel, AppTarget, CallbackTest, ChannelSettings, Gate, GatedCall,
    Inbound, RequestFilter, ResponseHook,
};
pub use directory::{
    Border, CallGrant, Cells, ConnectionLimits, Directory, External, HttpEndpoint, Instances,
    Lookup, LookupSettings, PODS_SUFFIX, PeerConnector, PeerInstance, ProvenNamespace,
    Registration, RuntimeService, ServiceLocation, Target, app_namespace, split_invocation,
};
pub use error::{CallError, Phase};
pub use fallback::{CallFallback, FallbackSettings, GrpcFallback, StaticAnswer, is_switched_off};
pub use fault_injection::{FaultInjection, FaultSettings};
pub use header_value::header_value;
pub use hpack::never_index_changing_values;
pub use http_client::{
    AddressScope, BadTls, BodyError, ClientTls, DeferredWaker, Dialer, IDLE_DEFAULT, LazyTimer,
    REPLAY_BYTES_MAX, STREAM_IDLE_DEFAULT, TcpHost, Timeouts, Trust, is_hop_by_hop,
    poll_read_in_budget, remove_headers, resolve, strip_hop_by_hop,
};
pub use invoke::{
    Alternate, Alternates, AttemptLog, CallOptions, CallPolicy, FAILURES, Forwarding, HeaderEdits,
    Invocation, Invoker, Relayed, ReplacedFailure, grpc,
};
pub use marks::RETRY;
pub use opaque::Opaque;
pub use outbound::{NoProxy, OutboundClient, OutboundSettings, Redirects};
pub use path::{BadPath, CanonicalPath, PATH_BYTES_MAX};
pub use peers::{AppDescription, DirectRoute, PeerAddress, PeerApp, PeerCredentials, RouteClosed};
pub use rare_headers::RareHeaders;
pub use relay::{PeerIdentity, Relay};
pub use response_cache::{HttpCache, HttpCacheSettings};
pub use service_url::ServiceUrl;
pub use url_login::{split_login, without_secrets};
pub use work_watch::{CallWatch, WatchedWork, WorkKind};

use outrigger_kernel::{Deadline, Mono};

/// The header that says why a request with an idempotency key was not handled.
pub const IDEMPOTENCY: &str = "outrigger-idempotency";

/// A deadline that never expires.
const NEVER: Deadline = Deadline(Mono(u64::MAX));

/// The extension of a request that is not repeated on a new connection, although its method is idempotent.
#[derive(Clone, Copy, Debug)]
pub struct SentOnce;
