//! Connectors against the servers of other systems, started by the harness: a file for each block or system.
#![cfg(test)]

mod component;
mod configuration;
mod encryption;
mod engine_postgres;
mod engine_postgres_node;
mod kafka;
mod kubernetes;
mod locks;
mod nats;
mod outages;
mod pluggable;
mod postgres;
mod postgres_node;
mod postgres_outbox;
mod pubsub;
mod redis;
mod secrets;
mod state;
