//! Workflow API: management over HTTP and gRPC, and the durabletask service that workers and the workflow SDKs use.

pub mod batches;
pub mod check;
pub(crate) mod codes;
mod deprecated;
pub mod functions;
mod grpc;
pub mod http;
pub mod messages;
pub(crate) mod metadata;
mod observer;
mod operation;
pub mod parameters;
pub(crate) mod problems;
pub mod queues;
pub(crate) mod receipts;
pub mod retry;
pub mod search;
pub mod signal;
pub mod start;
pub mod storage;
pub(crate) mod store_problems;
pub mod stores;
mod tasks;
mod timeline;
mod waits;
pub mod work_lines;
pub mod workers;

pub(crate) use observer::Telemetry;
pub(crate) use operation::event_data;
pub use operation::{fault, find, output_of, start_once, status};

use outrigger_server::{grpc::Rpc, http::route::Route};

/// The types of the component that says how workflows are stored.
pub(crate) const COMPONENT_TYPES: &[&str] = &["workflow.outrigger", "workflow.dapr"];

pub(crate) static ROUTES: &[&[Route]] = &[
    search::ROUTES,
    queues::ROUTES,
    check::ROUTES,
    start::ROUTES,
    functions::ROUTES,
    workers::ROUTES,
    http::ROUTES,
    signal::ROUTES,
    retry::ROUTES,
    storage::ROUTES,
    stores::ROUTES,
    batches::ROUTES,
    http::OTHER_POSTS,
];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS, tasks::RPCS];
