//! Pub/sub API over HTTP and gRPC: publishing events, and delivering them to the app's subscriptions.

mod dead_letters;
mod deliver;
mod grpc;
mod http;
mod operation;
mod pull;
mod topics;

pub(crate) use dead_letters::DEAD_LETTER_ROUTES;
pub(crate) use deliver::attach;
pub use deliver::{DeliveryTarget, Subscriptions};
pub(crate) use grpc::RPCS;
pub(crate) use http::ROUTES;
pub use operation::{CAPABILITIES as PUBSUB_CAPABILITIES, PubsubComponent};
pub(crate) use operation::{Topic, key_of, publish};
pub(crate) use pull::PULL_ROUTES;
pub use pull::Pullers;
pub(crate) use topics::{TOPIC_ROUTES, past, unreadable};
