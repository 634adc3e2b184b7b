//! State stores over HTTP and gRPC.

mod additions;
pub mod answers;
pub(crate) mod cached;
mod component;
pub mod counters;
pub mod factory;
mod fences;
mod grpc;
mod heat;
pub mod http;
mod inbox;
pub(crate) mod indexes;
pub(crate) mod leftovers;
pub mod messages;
mod metadata;
mod operation;
mod outbox;
mod outbox_cipher;
mod outbox_publisher;
pub(crate) mod pending;
pub(crate) mod per_app;
mod plain_item;
pub(crate) mod problems;
pub(crate) mod queues;
mod scope;
mod search;
mod telemetry;

pub use cached::CachedComponent;
pub use component::{CAPABILITIES as STATE_CAPABILITIES, Outbox, StateComponent};
pub use fences::{header_fences, refuse_fences};
pub use grpc::save_items;
pub use http::{save_json, transact_with};
pub use leftovers::history;
pub use outbox::Joined;
pub use outbox_publisher::OutboxPublisher;
pub(crate) use outbox_publisher::unattended_outboxes;
pub use pending::{marked_by, marks};
pub use scope::Scope;

use outrigger_server::{grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES, counters::ROUTES];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];
