//! Pub/sub API over HTTP and gRPC: publishing events, and delivering them to the app's subscriptions.

mod admission;
pub mod asyncapi;
pub(crate) mod codes;
mod component;
mod correlation;
pub mod dead_letters;
mod deliver;
mod event_types;
pub(crate) mod external_problems;
pub mod factory;
mod full_topic;
mod grpc;
pub mod http;
mod keyed;
pub(crate) mod leftovers;
mod limit_problems;
pub mod messages;
mod metadata;
mod observed;
mod operation;
pub(crate) mod problems;
pub(crate) mod protections;
pub mod pull;
pub(crate) mod queues;
pub(crate) mod readers;
mod reserved;
mod reserved_readers;
mod schema_check;
pub(crate) mod subscriber_wait;
pub mod topics;
mod upcast;

pub use component::{
    CAPABILITIES as PUBSUB_CAPABILITIES, DeadLetterTopicHoldsStreams, PubsubComponent,
};
pub use deliver::attach;
pub use deliver::{DeliveryTarget, HandledBy, Subscriptions, in_process, retry_policy};
pub use event_types::EventTypes;
pub use full_topic::is_topic_full;
pub use leftovers::adopts_embedded_broker;
pub(crate) use operation::has_date;
pub use operation::{Topic, key_of};
pub use problems::overdue;
pub(crate) use pull::Pullers;
pub use reserved::{GroupConflict, ReservedTopics};
pub use subscriber_wait::awaits_subscribers;
pub use upcast::upcast_all;

use crate::AppVersion;
use outrigger_server::{Host, grpc::Rpc, http::route::Route};

pub(crate) static ROUTES: &[&[Route]] = &[
    http::ROUTES,
    topics::ROUTES,
    protections::ROUTES,
    pull::ROUTES,
    dead_letters::ROUTES,
    asyncapi::ROUTES,
];
pub(crate) static RPCS: &[&[Rpc]] = &[grpc::RPCS];

fn instance_of(host: &Host) -> AppVersion {
    AppVersion {
        address: host.name().address(),
        version: host.metadata.profile().borrow().version.clone(),
    }
}
