//! # The gateway: listeners and a table of routes in front of the call path
//!
//! ```text
//!   client --> port --> rule --> CORS --> policy --> redirect, or: rewrite --> contract --> app, endpoint, composition, or gRPC method
//! ```
//!
//! The gateway calls as an app. So discovery, mutual TLS, access lists, retries, breakers, caches, rollouts and counts are those of every call.
//!
//! The invariants: the path that is matched is the path that is sent; no client reaches a callback, or sets a header of the runtime; a
//! request sees one table of routes from its start to its end.
//!
//! | file | what |
//! |---|---|
//! | `table.rs`, `rule.rs`, `matching.rs` | the routes as they are compiled, and which rule a request gets |
//! | `ports.rs`, `tls.rs` | listening, and certificates |
//! | `serve.rs`, `client.rs`, `upload.rs`, `refusal.rs` | the way of a request: who has sent it, its body, and how it is refused |
//! | `filters.rs`, `cors.rs`, `session.rs` | what a rule changes |
//! | `policy.rs`, `keys.rs`, `guards.rs` | who may use a rule, and whether another rule lets clients around that |
//! | `backend.rs`, `compose.rs`, `grpc_json.rs` | the calls that answer it |
#![forbid(unsafe_code)]

pub mod api;
mod backend;
mod block;
mod client;
mod command;
mod compose;
mod cors;
mod explain;
mod filters;
mod grpc_json;
mod guards;
mod keys;
mod matching;
mod metrics;
mod policy;
mod ports;
mod refusal;
mod rule;
mod serve;
mod session;
mod table;
mod tables;
mod tls;
mod upload;

pub use block::GatewayBlock;
pub use client::Network;
pub use explain::{Explained, ListedRule};
pub use ports::{Gateway, GatewaySettings};
pub use table::Table;
