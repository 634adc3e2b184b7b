//! # Server: listeners, limits, routes, errors and telemetry
//!
//! What all blocks share between the wire and their logic: HTTP and gRPC towards apps, the header and metadata names that
//! their SDKs know, error codes, metrics and traces. It knows no block: a runtime gives it a list of them.
//!
//! ```text
//!   Listener -- serve_http -- http::handle -------+
//!            '- serve_grpc -- grpc::GrpcRouter ---+-- a route or method of a Block -- Host: the state of one app
//! ```
//!
//! | module | what |
//! |---|---|
//! | [`Block`], [`Blocks`] | how a block describes itself, and the list of them |
//! | [`roles`] | the traits through which the runtime calls a block: lifecycle, storage, diagnostics and more |
//! | [`Host`], [`Components`] | the state of one app, from which its requests are served |
//! | `listener` | connections, limits and drain |
//! | [`http`], [`grpc`] | the pipeline that all requests share, and the context of a handler |
//! | [`middleware`] | the configured handlers that requests pass before they are served |
//! | [`oauth`] | tokens from an identity provider, for middleware and connectors |
//! | `calls`, `health`, `metadata`, `policies`, `registry` | the routes and methods that every runtime has |
//! | [`idempotency`] | the header `Idempotency-Key`, for calls of the app and for its own requests |
//! | [`errors`] | how an error is rendered, and the codes that belong to no block |
//! | [`problems`], `backlog` | what is wrong and what waits, gathered from all blocks |
//! | [`metrics`], [`trace`], [`observation`] | metrics, spans, and the reports from which counts are made |
//! | `http/typed.rs`, `http/admin.rs` | how a route is declared; the token check of `Admin` and `Owner` routes |
//! | `callbacks.rs` | which paths of an app are callbacks |
//! | `calls/presence.rs` | whether an app is down or has failed a request |
//! | `health/outages.rs` | when a dependency counts as unreachable, and where that shows |
//! | `registry/forward.rs` | how the console reaches another process, for routes marked `console:` |
//! | [`hold`] | which requests a store that is on hold refuses |
//! | `recovery.rs` | the part of a block in a restore |
//!
//! Invariants: every request gets a response, with a stable code when it fails; nothing a client sends makes this crate
//! panic, grow without bound or wait forever; a request that fails has written nothing.
#![forbid(unsafe_code)]

pub mod backlog;
mod base;
mod block;
mod callbacks;
pub mod calls;
pub mod clock;
pub mod components;
pub mod errors;
pub mod factory;
pub mod grpc;
pub mod health;
pub mod hold;
mod host;
pub mod http;
pub mod idempotency;
pub mod key_prefix;
mod leftover;
mod listener;
pub mod metadata;
pub mod middleware;
pub mod names;
pub mod oauth;
pub mod ownership;
pub mod placement;
pub mod policies;
pub mod problems;
mod queue;
pub mod quotes;
mod random_id;
pub mod recovery;
pub mod registry;
pub mod roles;
pub mod scoping;
mod telemetry;
mod type_map;
mod unsupported;

pub use self::http::{AdminToken, Surface, handle};
pub use block::{Block, Blocks, Description, FromStore};
pub use callbacks::FoldedPath;
pub use calls::presence::HealthWatch;
pub use components::{Component, Components, Registered};
pub use errors::Fault;
pub use health::{
    Health, Probe, note_restart, watch_app, watch_outages, watch_standby, watch_store,
};
pub use host::{
    AppConnection, AppHealthCheck, Host, HostParts, HostState, Settings, Shutdown, storage_name,
};
pub use leftover::{Adopts, Leftover, Waits};
pub use listener::{
    BodyMemory, BrowserRequests, Client, ClientRequests, DirectCallers, HOST_PING, Listener,
    REFUSAL_CONNECTION_MAX, REFUSAL_HEADER, SniResolver, SniTarget, StoreRequests, Upgrade,
    Upgrades, Upgrading, refuse_host, serve_browsers, serve_clients, serve_direct, serve_grpc,
    serve_guest, serve_hosts, serve_http, serve_metrics, serve_peers,
};
pub use metadata::AppMetadata;
pub use policies::{CallPolicies, ComponentPolicy};
pub use queue::Queue;
pub use random_id::fresh_id;
pub use registry::{HostStatus, RegisteredNode, RegistryView};
pub use telemetry::{metrics, observation, trace};
