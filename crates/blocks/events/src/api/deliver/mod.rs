//! Event delivery: subscribes to topics on behalf of an app and pushes their events to it.
//!
//! ```text
//!   resource files ----.
//!   the app's response +--> merge --> reconciler --.                                     HttpApp  POST the envelope
//!                                                  +--> TopicConsumer --> AppConsumer -- GrpcApp  OnTopicEvent
//!   the app's streams --------------> stream ------'    (the broker calls it)            Queue    its streams
//! ```
//!
//! There is one [`Subscriptions`] per app. It discovers the app's subscriptions, subscribes as the component's consumer
//! group, sends events in the app's protocol, and turns each response into a verdict. Retries, backoff, dead letters
//! and durability belong to `outrigger_events`; interpreting responses belongs here.
//!
//! | file | what |
//! |---|---|
//! | `subscriptions.rs`, `reconciler.rs` | the desired subscriptions, and the task that applies them |
//! | `subscription.rs` | the definition of a subscription, and its retry defaults |
//! | `discovery.rs` | asking the app for its subscriptions |
//! | `delivery.rs` | the consumer that the broker calls; one delivery, through the policy stack |
//! | `event.rs` | from a message to an event, its path and its headers |
//! | `http_app.rs`, `grpc_app.rs` | calling the app, with one event or many, and interpreting its response |
//! | `stream.rs`, `stream_channel.rs` | streaming subscriptions |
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
mod delivery;
mod discovery;
mod event;
mod grpc_app;

mod http_app;
mod interruptions;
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
pub use event::attach;
pub(crate) use stream::{StreamOpening, StreamRefused};
pub(crate) use stream_channel::{Events, Verdicts};
pub(crate) use subscription::retry;
pub use subscriptions::Subscriptions;
