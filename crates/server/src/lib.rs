//! # Server: listeners, limits, routes, errors and telemetry
//!
//! What all blocks share between the wire and their logic: HTTP and gRPC towards apps, the header and metadata names that
//! their SDKs know, error codes, metrics and traces. It knows no block: a runtime gives it a list of them.
//!
//! ```text
//!   Listener -- serve_http -- pipeline::http ---+
//!            '- serve_grpc -- pipeline::grpc ---+-- a route or method of a Block -- Host: the state of one app
//! ```
//!
//! | module | what |
//! |---|---|
//! | [`Block`], [`Blocks`] | how a block describes itself, and the list of them |
//! | [`roles`] | the traits through which the runtime calls a block: lifecycle, storage, diagnostics and more |
//! | [`queues`], [`Adopts`] | the acknowledged work that waits in components, and how a successor takes it over |
//! | [`Host`], [`Components`] | the state of one app, from which its requests are served |
//! | `listener` | connections, limits and drain |
//! | `setup.rs`, `base.rs` | how a host and the list of blocks are joined with the features that every runtime has |
//! | `pipeline` | what every request passes before and after its handler |
//! | [`http`], [`grpc`] | routes and methods, and the context of a handler |
//! | `request.rs`, `reply.rs`, `body_memory.rs` | reading a request, building a response, and the memory that their bodies may take |
//! | [`middleware`] | the configured handlers that requests pass before they are served |
//! | [`oauth`] | tokens from an identity provider, for middleware and connectors |
//! | `calls`, `health`, `metadata`, `policies`, `registry` | the routes and methods that every runtime has |
//! | [`idempotency`] | the header `Idempotency-Key`, for calls of the app and for its own requests |
//! | [`errors`] | how an error is rendered, and the codes that belong to no block |
//! | [`problems`], `backlog` | what is wrong and what waits, gathered from all blocks |
//! | [`metrics`], [`trace`], [`observation`] | metrics, spans, and the reports from which counts are made |
//! | [`openapi`] | the OpenAPI document, made from the routes of all blocks |
//! | `host/http/typed.rs`, `host/http/admin.rs` | how a route is declared; the token check of `Admin` and `Owner` routes |
//! | `callbacks.rs` | which paths of an app are callbacks |
//! | `calls/presence.rs` | whether an app is down or has failed a request |
//! | `outages.rs` | when a dependency counts as unreachable, and where that shows |
//! | `registry/forward.rs` | how the console reaches another process, for routes marked `console:` |
//! | [`hold`] | which requests a store that is on hold refuses |
//! | `recovery.rs` | the part of a block in a restore |
//!
//! The modules stand in three layers. Plain types, such as errors, components and metrics, know no host. Above them is `host`,
//! with all that a block is written against: `block` and its `roles`, `http`, `grpc` and `hold`. They are exported from here.
//! The features, the pipeline and the listeners are on top.
//!
//! Invariants: every request gets a response, with a stable code when it fails; nothing a client sends makes this crate
//! panic, grow without bound or wait forever; a request that fails has written nothing.
#![forbid(unsafe_code)]

mod adopts;
mod app_service;
pub mod backlog;
mod base;
mod body_memory;
mod callbacks;
pub mod calls;
pub mod clock;
pub mod components;
mod deprecated;
pub mod errors;
pub mod factory;
mod from_store;
pub mod health;
mod host;
pub mod idempotency;
pub mod key_prefix;
mod listed_runtime;
mod listener;
pub mod metadata;
pub mod middleware;
pub mod names;
pub mod oauth;
pub mod openapi;
mod outages;
pub mod ownership;
mod peer_status;
mod pipeline;
pub mod placement;
pub mod policies;
mod problem;
pub mod problems;
pub mod queues;
pub mod quotes;
mod random_id;
pub mod recovery;
pub mod registry;
mod reply;
mod request;
pub mod scoping;
mod setup;
mod telemetry;
mod type_map;
mod unsupported;

pub use self::http::Surface;
pub use adopts::Adopts;
pub use body_memory::BodyMemory;
pub use callbacks::FoldedPath;
pub use components::{
    Component, Components, Registered, call_policies::CallPolicies, policy::ComponentPolicy,
    probe::Probe,
};
#[doc(hidden)]
pub use deprecated::{Leftover, Queue, Waits};
pub use errors::Fault;
pub use from_store::FromStore;
pub use health::{
    RestartReason, liveness_probe, note_restart, report_restart, report_stall, watch_app,
    watch_outages, watch_standby, watch_store,
};
pub use host::{
    Host, HostParts, HostState, Shutdown,
    attributes::AppMetadata,
    block::{Block, Blocks, Description, roles},
    grpc, hold, http,
    readiness::Health,
    registry_view::{RegisteredNode, RegistryView},
    settings::{AdminToken, AppConnection, AppHealthCheck, Settings},
    storage_name,
};
pub use listener::{
    BrowserRequests, Client, ClientRequests, DirectCallers, HOST_KEEP_ALIVE, HOST_PING, KeepAlive,
    Listener, REFUSAL_CONNECTION_MAX, REFUSAL_HEADER, RawConnection, SniResolver, SniTarget,
    StoreRequests, Tunnels, Upgrade, Upgrades, Upgrading, refuse_host, serve_browsers,
    serve_clients, serve_direct, serve_direct_with, serve_grpc, serve_guest, serve_hosts,
    serve_http, serve_metrics, serve_peers,
};
pub use outrigger_calls::RareHeaders;
pub use peer_status::HostStatus;
pub use pipeline::http::handle;
pub use random_id::fresh_id;
pub use roles::lifecycle::HealthWatch;
pub use telemetry::{metrics, observation, trace};
