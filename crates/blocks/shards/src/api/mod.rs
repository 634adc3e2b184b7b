//! The shards of a store over HTTP.

pub(crate) mod codes;
pub(crate) mod factory;
pub mod http;
pub mod messages;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] = &[http::ROUTES];
