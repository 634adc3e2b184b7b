//! Sites, siblings, sets and maps over HTTP.

pub mod collections;
pub mod factory;
pub mod http;

pub use crate::messages;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] =
    &[http::ROUTES, collections::ROUTES];
