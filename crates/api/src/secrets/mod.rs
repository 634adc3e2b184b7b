//! Secrets API over HTTP and gRPC.

mod grpc;
mod http;
mod operation;

pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub use operation::SecretComponent;
