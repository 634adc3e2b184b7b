//! The way of a request from its listener to its handler: middleware, routing, tokens, idempotency keys and telemetry.

mod cross_origin;
mod error_metadata;
pub(crate) mod grpc;
pub(crate) mod http;
