//! Locks, the sessions they can be held under, and barriers, over HTTP and gRPC.

mod grpc;
mod http;
mod operation;
mod sessions;
mod store;

pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub use store::{LOCK_CAPABILITIES, LockComponent};
pub(crate) use store::{LockStore, fences, slot_fence};
