//! State stores over HTTP and gRPC.

mod grpc;
mod http;
mod inbox;
mod operation;
mod outbox;
mod outbox_publisher;

pub(crate) use grpc::{RPCS, save_items};
pub(crate) use http::{ROUTES, save_json};
pub use operation::{CAPABILITIES as STATE_CAPABILITIES, StateComponent};
pub use outbox::Outbox;
pub use outbox_publisher::OutboxPublisher;
