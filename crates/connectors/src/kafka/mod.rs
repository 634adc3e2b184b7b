//! Kafka: topics for events, and a binding that writes to topics and reads from them.
//!
//! ```text
//!   publish --> Cluster --> Producer (one for all topics) ----------------> Kafka
//!   next    <-- KafkaReader <-- Inbox <-- member (polling thread) <-------- Kafka
//!   settle  --> OffsetTracker (for each partition) --> committing thread --> Kafka
//! ```
//!
//! The client is librdkafka. Many of its calls block, and so does dropping a client: those happen on threads of their own,
//! never in a task.
//!
//! Keys, headers and partitioning match Dapr's components, so that both runtimes can share topics and
//! consumer groups.

mod assignment;
mod avro;
mod avro_decimal;
mod avro_schema;
#[cfg(test)]
mod avro_tests;
mod backlog;
mod binding;
mod broker;
mod certificates;
mod client;
mod cluster;
mod fault;
mod inbox;
mod login;
mod member;
mod metadata;
mod msk;
mod native;
mod offsets;
mod options;
mod origin;
mod original;
mod partitioner;
mod producer;
mod reader;
mod record;
mod registry;
mod start;
mod token;

pub(crate) use binding::open as open_binding;
pub use broker::KafkaBroker;
