//! The shards of a store over HTTP.

pub(crate) mod factory;
pub mod http;

pub use crate::messages;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] = &[http::ROUTES];
