//! Feature flag API over HTTP: management for operators, evaluation for OpenFeature SDKs.

mod http;
mod ofrep;
mod operation;

pub(crate) use http::ROUTES;
pub(crate) use operation::{connect, response_hook};
