//! Kafka: topics for events, and a binding that writes to topics and reads from them.
//!
//! ```text
//!   publish --> Cluster (one producer) ---------------------------> Kafka
//!   next    <-- Reader <-- poller (background task) <-- consumer <-- Kafka
//!   settle  --> OffsetTracker (for each partition)  --> commits --> Kafka
//! ```
//!
//! Keys, headers and partitioning match Dapr's components, so that both runtimes can share topics and
//! consumer groups.

mod assignment;
mod avro;
mod binding;
mod broker;
mod cluster;
mod fault;
mod login;
mod offsets;
mod options;
mod partitioner;
mod reader;
mod record;
mod registry;

pub(crate) use binding::open as open_binding;
pub use broker::KafkaBroker;
