//! Secrets API over HTTP and gRPC.

pub(crate) mod codes;
pub mod factory;
mod grpc;
pub mod http;
mod operation;

pub use operation::SecretComponent;

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
