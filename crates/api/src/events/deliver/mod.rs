//! Event delivery: subscribes to topics on behalf of an app and pushes their events to it.
//!
//! ```text
//!   resource files --.
//!   the app's answer +--> merge --> reconciler --> events::Broker::subscribe --> AppConsumer
//!                                                                              |  HttpApp    POST the envelope
//!   the app's streams ------------> stream ------> events::Broker::subscribe --+  GrpcApp    OnTopicEvent
//!                                                                              |  Queue      its streams
//!                                                       answer --> Verdict <---'
//! ```
//!
//! One [`Subscriptions`] per app. It learns what the app wants, subscribes as the consumer group of the component, hands
//! the app its events in the shape it speaks, and turns each answer into a verdict. Retries, pauses, dead letters and
//! what survives a restart are the block's (`outrigger_events`); what an answer means is this folder's.
//!
//! | file | what |
//! |---|---|
//! | `subscriptions.rs`, `reconciler.rs` | the desired subscriptions, and the task that applies them |
//! | `subscription.rs` | the definition of a subscription, and its retry defaults |
//! | `discovery.rs` | asking the app for its subscriptions |
//! | `delivery.rs` | the consumer that the broker calls; one delivery, through the policy stack |
//! | `event.rs` | from a message to an event, its path and its headers |
//! | `http_app.rs`, `grpc_app.rs` | calling the app, with one event or many, and what its answer means |
//! | `stream.rs`, `stream_channel.rs` | streaming subscriptions |
//! | `listeners.rs` | fan-out of an event to a route and streams |
//! | `slow_start.rs` | a growing limit for many subscriptions that open together |
//!
//! The invariants: an event is acknowledged only because the app said so; whatever is no event is given up with a reason
//! and never reaches the app; an app that cannot be reached costs a message no attempt; leaving a group comes before
//! giving its messages back, so that stopping costs no attempt either.
//!
//! It is not: a queue. Nothing waits here but what the app was handed.

mod delivery;
mod discovery;
mod event;
mod grpc_app;

mod http_app;
mod listeners;
mod reconciler;
mod slow_start;
mod stream;
mod stream_channel;
mod subscription;
mod subscriptions;
#[cfg(test)]
mod tests;

pub use delivery::DeliveryTarget;
pub(crate) use event::attach;
pub(crate) use grpc_app::convert;
pub(crate) use stream::{StreamOpening, StreamRefused};
pub(crate) use stream_channel::{Events, Verdicts};
pub(crate) use subscription::retry;
pub use subscriptions::Subscriptions;
