//! Jobs API over HTTP and gRPC: scheduling jobs, and calling the app when they are due.

pub(crate) mod codes;
pub mod controls;
mod data;
mod deliver;
mod grpc;
pub mod http;
pub mod messages;
mod operation;
pub(crate) mod problems;
pub mod schedules;

pub use data::compact;
pub(crate) use deliver::run_jobs;
pub use grpc::failure_policy_of;
pub use http::failure_policy;
pub use operation::timed;

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES, schedules::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
