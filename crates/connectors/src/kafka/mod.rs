//! Kafka: topics for events, and a binding that writes to topics and reads from them.
//!
//! ```text
//!   publish --> Cluster (one producer) ---------------------------> Kafka
//!   next    <-- Reader <-- pump (a task that polls) <-- consumer <-- Kafka
//!   settle  --> Ledger (what is done, by partition) --> commits --> Kafka
//! ```
//!
//! Keys, headers and partitions are as the reference's components have them, so that both runtimes can share topics and
//! consumer groups.

mod avro;
mod binding;
mod broker;
mod cluster;
mod fault;
mod ledger;
mod login;
mod options;
mod partitioner;
mod reader;
mod record;
mod registry;

pub(crate) use binding::open as open_binding;
pub use broker::KafkaBroker;
