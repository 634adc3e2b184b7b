//! Service invocation API: calls of other apps over HTTP and gRPC.

pub mod app_grpc;
mod arrived;
mod ending;
mod grpc;
pub(crate) mod hanging;
pub mod http;
mod observed;
mod observed_body;
mod operation;
pub mod outside;
pub mod presence;

pub(crate) use grpc::{RPCS, proxy};
pub(crate) use http::{BY_HEADER, NOT_FOUND, ROUTES};
#[cfg(test)]
pub(crate) use operation::resolve;
pub(crate) use operation::{fault, policy};
