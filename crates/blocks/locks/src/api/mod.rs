//! Distributed lock API over HTTP and gRPC: locks, sessions and barriers.

pub mod barriers;
pub(crate) mod codes;
pub(crate) mod factory;
mod fence;
pub mod groups;
mod grpc;
pub mod http;
pub mod messages;
mod operation;
pub mod sessions;

pub(crate) use fence::slot_fence;
pub use fence::{FENCES_MAX, fence, fences};
pub(crate) use operation::LockStore;
pub use operation::{LOCK_CAPABILITIES, LockComponent};

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] =
    &[http::ROUTES, sessions::ROUTES, barriers::ROUTES, groups::http::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
