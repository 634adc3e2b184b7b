//! Jobs API over HTTP and gRPC: scheduling jobs, and calling the app when they are due.

mod data;
mod deliver;
mod grpc;
mod http;
mod operation;

pub use deliver::run_jobs;
pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
