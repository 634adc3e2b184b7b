//! API keys over HTTP, and the error codes of the gateway.

pub(crate) mod codes;
pub mod http;
pub mod messages;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] = &[http::ROUTES];

/// What the headers of Dapr begin with.
pub(crate) const RUNTIME_PREFIX: &str = "dapr-";
/// What its own paths and gRPC services begin with.
pub(crate) const RUNTIME_NAME: &str = "dapr";
