//! Metadata API (runtime information and the app's own attributes) and shutdown API, over HTTP and gRPC.

mod grpc;
pub mod http;
pub mod messages;
mod operation;

pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub use operation::AppMetadata;
