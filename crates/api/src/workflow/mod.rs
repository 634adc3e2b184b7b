//! Workflow API: management over HTTP and gRPC, and the durabletask service that workers and the workflow SDKs use.

mod grpc;
mod http;
mod list;
mod observer;
mod operation;
mod tasks;
mod timeline;
mod waits;

pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub(crate) use observer::Telemetry;
pub(crate) use tasks::RPCS as TASK_RPCS;
