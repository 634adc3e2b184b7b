//! NATS with JetStream.

mod acker;
mod attempts;
mod consumer;
mod fault;
mod message;
mod permissions;
mod publisher;
mod pubsub;
mod pull_size;
mod reader;
mod server;
mod subjects;
mod tls;
mod unsettled;

pub(crate) use pubsub::JetStream;
