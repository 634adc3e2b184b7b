//! Distributed lock API over HTTP and gRPC: locks, sessions and barriers.

mod fence;
mod grpc;
mod http;
mod operation;
mod sessions;

pub(crate) use fence::{parse_fence, slot_fence};
pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub(crate) use operation::LockStore;
pub use operation::{LOCK_CAPABILITIES, LockComponent};
