//! Redis, Valkey and compatible servers: one server, Sentinel or Cluster.
//!
//! Keys and values are stored as by Dapr's components, so that both runtimes can share data.

mod binding;
pub mod client;
mod cluster;
mod configuration;
mod connection;
mod fault;
mod locks;
pub(crate) mod pubsub;
mod replication;
mod sentinel;
mod state;
mod target;
mod topology;
mod trimming;

pub(crate) use binding::RedisBinding;
pub use client::RedisClient;
pub(crate) use configuration::RedisConfiguration;
pub use connection::{ClusterNode, Connection};
pub use fault::RedisFault;
pub(crate) use locks::RedisLocks;
pub(crate) use state::RedisState;
