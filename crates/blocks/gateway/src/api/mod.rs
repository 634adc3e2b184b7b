//! API keys over HTTP, and the error codes of the gateway.

pub(crate) mod codes;
pub mod http;
pub mod messages;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] = &[http::ROUTES];
