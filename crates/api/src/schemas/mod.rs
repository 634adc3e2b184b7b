//! Schemas of events: a registry that the clients of Confluent's use, the check of what is published, and upcasting.
//!
//! Their URL for it is `http://localhost:3500/v1.0-alpha1/schema-registry`.

mod asyncapi;
mod check;
mod http;
mod upcast;

pub(crate) use check::check;
pub(crate) use http::ROUTES;
pub(crate) use upcast::{record_version, upcast};
