//! Distributed lock API over HTTP and gRPC: locks, sessions and barriers.

mod grpc;
mod http;
mod operation;
mod sessions;
mod store;

pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub use store::{LOCK_CAPABILITIES, LockComponent};
pub(crate) use store::{LockStore, fences, slot_fence};
