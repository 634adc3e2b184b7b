//! # What the controller, the store's nodes and the sidecars agree on in Kubernetes
//!
//! Names, messages and pure functions on JSON. Nothing here talks to an API server, so a sidecar needs no Kubernetes client.
#![forbid(unsafe_code)]

pub mod connection;
pub mod feed;
pub mod names;
pub mod review;
