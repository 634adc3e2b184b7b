//! NATS with JetStream.

mod consumer;
mod message;
mod permissions;
mod pubsub;
mod reader;
mod server;

pub(crate) use pubsub::JetStream;
