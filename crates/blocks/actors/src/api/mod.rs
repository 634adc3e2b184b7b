//! Actors over HTTP and gRPC, and the callbacks of the apps that host them.
//!
//! | file | what |
//! |---|---|
//! | `http.rs`, `grpc.rs`, `operation.rs` | Dapr's API |
//! | `operator.rs`, `problems.rs` | what operators see |
//! | `store.rs` | the state store of actors |
//! | `times.rs` | the times of reminders and timers, as clients write them |
//! | `service.rs` | the actors of an app: when it hosts them, and how other hosts are reached |
//! | `http_app.rs`, `stream.rs` | the callbacks of an HTTP app, and of one that opens a gRPC stream |

pub(crate) mod codes;
mod faults;
mod fence;
mod grpc;
mod guarded;
mod headers;
pub mod http;
mod http_app;
pub mod messages;
mod names;
mod operation;
pub mod operator;
pub(crate) mod problems;
pub(crate) mod service;
mod shared_keys;
mod store;
mod stream;
mod subscribe;
mod times;

pub use operation::ActorPolicy;
pub use outrigger_state::api::factory::actor_store::StoreFacts;
pub use service::store_in_use;
pub use store::{forget_store, recorded_store};

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES, operator::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];

/// The header with the chain of a reentrant call.
const CHAIN_HEADER: &str = "dapr-reentrancy-id";
/// The header of a response with the status 200 whose body is an error for the caller's SDK.
pub(crate) const ERROR_HEADER: &str = "x-daprerrorresponseheader";
