//! # Api: the HTTP and gRPC servers of the runtime
//!
//! HTTP and gRPC towards apps, the header and metadata names that their SDKs know, error codes, metrics, traces. The
//! semantics are in the crates below; this crate parses a request, calls one of them, and writes the response.
//!
//! ```text
//!   Listener -- serve_http -- server::http::handle --+
//!            '- serve_grpc -- grpc::GrpcRouter ------+-- a block's http.rs or grpc.rs -- its operation.rs
//!                                                    |
//!   app <-- events::deliver (subscriptions) <--------+-- Host: the state of one app
//! ```
//!
//! | module | what |
//! |---|---|
//! | [`Host`], [`Components`] | the per-app state that requests are served from; built by the binary |
//! | `state`, `events`, `calls`, `locks`, `groups`, `configuration`, `flags`, `secrets`, `bindings`, `cryptography`, `workflow`, `jobs`, `schemas`, `metadata`, `policies`, `registry`, `health` | one block each: `operation.rs` has its logic, `http.rs` and `grpc.rs` translate and declare its routes and methods |
//! | `server` | connections, limits, drain, and the pipeline that all requests share |
//! | [`middleware`] | the configured handlers that requests pass before they are served |
//! | `events::deliver` | the app's subscriptions |
//! | [`errors`] | every error code, and how an error is rendered |
//! | `telemetry` | metrics, spans, the access log |
//!
//! Invariants: every request gets a response, with a stable code when it fails; nothing a client sends makes this crate
//! panic, grow without bound or wait forever; a request that fails has written nothing.
//!
//! Policy and storage are elsewhere. This crate holds no data except counters and the little that `metadata` shows.
#![forbid(unsafe_code)]

mod bindings;
mod calls;
mod clock;
mod components;
mod configuration;
mod cryptography;
pub mod errors;
mod events;
mod flags;
mod groups;
mod health;
mod host;
mod jobs;
mod locks;
mod metadata;
pub mod middleware;
pub mod names;
mod policies;
mod registry;
mod schemas;
mod secrets;
mod server;
mod state;
mod telemetry;
mod unsupported;
mod workflow;

pub use bindings::{BindingComponent, InputBinding, InputBindings};
pub use components::{Components, Registered};
pub use configuration::{CONFIGURATION_CAPABILITIES, ConfigurationComponent};
pub use cryptography::CryptoComponent;
pub use errors::Fault;
pub use events::{DeliveryTarget, PUBSUB_CAPABILITIES, PubsubComponent, Pullers, Subscriptions};
pub use health::{Health, Probe, watch_app, watch_outages, watch_store};
pub use host::{AppConnection, AppHealthCheck, Host, HostParts, HostState, Settings, Shutdown};
pub use jobs::run_jobs;
pub use locks::{LOCK_CAPABILITIES, LockComponent};
pub use metadata::AppMetadata;
pub use policies::{CallPolicies, ComponentPolicy};
pub use registry::{HostStatus, RegisteredNode, RegistryView};
pub use secrets::SecretComponent;
pub use server::{
    AdminToken, BodyMemory, DirectCallers, Listener, REFUSAL_CONNECTION_MAX, REFUSAL_HEADER,
    SniResolver, SniTarget, StoreRequests, Surface, Upgrade, Upgrades, handle, refuse_host,
    serve_direct, serve_grpc, serve_hosts, serve_http, serve_metrics, serve_peers,
};
pub use state::{Outbox, OutboxPublisher, STATE_CAPABILITIES, StateComponent};
pub use telemetry::{metrics, trace};
