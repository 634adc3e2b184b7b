//! State stores over HTTP and gRPC.

pub mod answers;
pub(crate) mod codes;
mod grpc;
pub mod http;
mod inbox;
pub mod messages;
mod operation;
mod outbox;
mod outbox_publisher;
pub(crate) mod pending;
pub(crate) mod problems;
mod telemetry;

pub use grpc::save_items;
pub use http::save_json;
pub use operation::{CAPABILITIES as STATE_CAPABILITIES, StateComponent};
pub use outbox::Outbox;
pub use outbox_publisher::OutboxPublisher;
pub use pending::{marked_by, marks};

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
