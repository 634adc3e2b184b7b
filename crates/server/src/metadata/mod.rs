//! Metadata API (runtime information and the app's own attributes) and shutdown API, over HTTP and gRPC.

mod grpc;
pub mod http;
pub mod messages;
mod operation;

pub use crate::host::attributes::AppMetadata;
pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
