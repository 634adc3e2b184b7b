//! A schema registry with the API of Confluent's.
//!
//! The registry's URL for clients is `http://localhost:3500/v1.0-alpha1/schema-registry`.

pub(crate) mod codes;
pub mod http;
pub mod messages;
pub(crate) mod refusal;
mod request;

pub use refusal::{OrRefusal, SchemaRefusal, answer};

use outrigger_server::http::route::Route;

pub(crate) static ROUTES: &[&[Route]] = &[http::ROUTES];
