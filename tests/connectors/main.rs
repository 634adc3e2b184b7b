//! Connectors against the servers of other systems, started by the harness: a file for each block or system.
#![cfg(test)]

mod cached;
mod cassandra;
mod component;
mod configuration;
mod delivery;
mod encryption;
mod engine_postgres;
mod engine_postgres_node;
mod kafka;
mod kafka_logins;
mod kafka_operations;
mod kafka_start;
mod kubernetes;
mod locks;
mod metadata;
mod nats;
mod nats_consumers;
mod operations;
mod outages;
mod outbox;
mod pluggable;
mod postgres;
mod postgres_binding;
mod postgres_cancel;
mod postgres_node;
mod postgres_outbox;
mod pubsub;
mod queries;
mod redis;
mod redis_operator;
mod redis_state;
mod secrets;
mod sharded;
mod state;
mod two_phase;
