//! Event schemas: a Confluent-compatible schema registry, validation on publish, and upcasting on delivery.
//!
//! The registry's URL for clients is `http://localhost:3500/v1.0-alpha1/schema-registry`.

mod asyncapi;
mod check;
mod http;
mod lists;
mod request;
mod upcast;

pub(crate) use check::{check, record_version, recorded_version};
pub(crate) use http::ROUTES;
pub(crate) use upcast::upcast;
