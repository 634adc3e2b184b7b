//! Configuration API over HTTP and gRPC: apps read, update and subscribe to keys.

mod callback;
pub(crate) mod codes;
mod component;
pub(crate) mod factory;
mod feeds;
pub mod flags;
mod follower;
mod grpc;
pub mod http;
pub mod messages;
mod operation;

pub use component::ConfigurationComponent;
pub(crate) use feeds::Feeds;
pub use operation::CAPABILITIES as CONFIGURATION_CAPABILITIES;
pub(crate) use operation::{apply_fault, get_fault};

use messages::Item;
use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[flags::ofrep::ROUTES, flags::http::ROUTES, http::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
