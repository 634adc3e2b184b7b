//! # The gateway: listeners and a table of routes in front of the call path
//!
//! ```text
//!   client --> port --> rule --> CORS --> policies --> redirect, or: rewrite --> contract --> app, endpoint, composition, or gRPC method
//! ```
//!
//! The gateway calls as an app. So discovery, mutual TLS, access lists, retries, breakers, caches, rollouts and counts are those of every call.
//!
//! The invariants: the path that is matched is the path that is sent; no client reaches a callback, or sets a header of the runtime; a
//! request sees one table of routes from its start to its end.
//!
//! A file uses only files of its own row and the rows below.
//!
//! | file | what |
//! |---|---|
//! | `block.rs`, `ports.rs` | start and reload; listening |
//! | `explain.rs`, `guards/`, `resolved.rs` | questions to a table: what becomes of a request, and whether a rule lets clients around a policy |
//! | `serve/` | the way of a request, which joins the parts below |
//! | `backend.rs`, `compose.rs`, `grpc_json.rs`, `mirror.rs` | the calls that are made for it |
//! | `routing/`, `tls/` | which rule it gets; certificates |
//! | `table.rs`, `matching.rs`, `services.rs` | the routes as they are compiled |
//! | `tcp/` | `TCPRoute` and `TLSRoute`, whose connections take none of the way above |
//! | `rule/` | one rule: its backends, filters, CORS and sessions |
//! | `policy/` | who may use a rule, and how often |
//! | `client.rs`, `upload.rs`, `download.rs`, `compression.rs`, `claims.rs`, `refusal.rs` | who has sent a request, its bodies, and how it is refused |
//! | `keys.rs`, `identity.rs`, `path.rs`, `headers.rs` | API keys; who a client is; how paths and headers are read |
//! | `annotation.rs` | what the Kubernetes controller adds to documents, such as the addresses of plain Services |
#![forbid(unsafe_code)]

mod annotation;
pub mod api;
mod backend;
mod block;
mod claims;
mod client;
mod command;
mod compose;
mod compression;
mod download;
mod explain;
mod grpc_json;
mod guards;
mod headers;
mod identity;
mod keys;
mod matching;
mod metrics;
mod mirror;
mod path;
mod policy;
mod ports;
mod refusal;
pub mod resolved;
mod routing;
mod rule;
mod serve;
mod services;
mod table;
mod tables;
mod tcp;
mod tls;
mod upload;

pub use block::GatewayBlock;
pub use client::{BadNetwork, Network};
pub use explain::{Explained, ListedRule, NoListener};
pub use ports::{Gateway, GatewaySettings};
pub use table::Table;
