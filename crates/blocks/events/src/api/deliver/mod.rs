//! Event delivery: subscribes to topics on behalf of an app and pushes their events to it.
//!
//! ```text
//!   resource files ----.
//!   the app's response +--> merge --> reconciler --.                                     HttpApp  POST the envelope
//!                                                  +--> TopicConsumer --> AppConsumer -- GrpcApp  OnTopicEvent
//!   the app's streams --------------> stream ------'    (the broker calls it)            StreamChannel
//! ```
//!
//! There is one [`Subscriptions`] per app. It discovers the app's subscriptions, subscribes as their consumer
//! groups, sends events in the app's protocol, and turns each response into a verdict. Retries, backoff, dead letters
//! and durability belong to `crate::delivery` and its sources; interpreting responses belongs here.
//!
//! | file | what |
//! |---|---|
//! | `subscriptions.rs`, `desired.rs`, `reconciler.rs` | the desired subscriptions, and the task that applies them |
//! | `subscription.rs` | the definition of a subscription, and its retry defaults |
//! | `consumer_ids.rs` | whether a subscription gets the consumer group that it names |
//! | `refusal.rs` | why a subscription is not opened |
//! | `patterns.rs`, `pattern_stream.rs`, `topic_search.rs` | topic patterns: for routes, for streams, and finding their topics |
//! | `topic_filter.rs` | a pattern that the broker matches itself |
//! | `discovery.rs` | asking the app for its subscriptions |
//! | `topic_consumer.rs`, `app_consumer.rs` | the consumers that the broker calls |
//! | `delivery.rs` | one request to the app, through the policy stack |
//! | `event.rs` | from a message to an event, its path and its headers |
//! | `http_app.rs`, `grpc_app.rs` | calling the app, with one event or many, and interpreting its response |
//! | `stream.rs`, `open_streams.rs` | streaming subscriptions: serving the streams of a topic, and which are open |
//! | `stream_channel.rs`, `stream_ends.rs`, `stream_message.rs` | one stream |
//! | `batch.rs` | from a batch to requests, by route and size |
//! | `in_process.rs` | pulling, triggers and replies |
//! | `standby.rs` | staying out of the groups of other brokers during a rollout |
//! | `interruptions.rs` | events that keep ending their stream |
//! | `listeners.rs` | fan-out of an event to a route and streams |
//! | `slow_start.rs` | a growing limit for many subscriptions that open together |
//!
//! Invariants: an event is acknowledged only on the app's response; a message that is not a valid event is given up
//! with a reason and never reaches the app; an unreachable app costs a message no attempt; a subscription leaves its
//! group before it returns its messages, so that stopping costs no attempt either.
//!
//! Nothing is queued here except deliveries in flight.

mod absence;
mod app_consumer;
mod batch;
mod consumer_ids;
mod delivery;
mod desired;
mod discovery;
mod event;
mod grpc_app;
mod http_app;
mod in_process;
mod interruptions;
mod listeners;
mod open_streams;
mod pattern_stream;
mod patterns;
mod reconciler;
mod refusal;
mod slow_start;
pub(crate) mod standby;
mod stream;
mod stream_channel;
mod stream_ends;
mod stream_message;
mod subscription;
mod subscriptions;
mod target;
#[cfg(test)]
mod tests;
mod topic_consumer;
mod topic_filter;
mod topic_search;

pub use event::attach;
pub use in_process::{HandledBy, in_process};
pub(crate) use open_streams::StreamRefused;
pub(crate) use stream::StreamOpening;
pub(crate) use stream_ends::{Events, Verdicts};
pub use subscription::retry_policy;
pub use subscriptions::Subscriptions;
pub use target::DeliveryTarget;
