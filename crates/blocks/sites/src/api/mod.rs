//! Sites, siblings, sets and maps over HTTP.

pub(crate) mod codes;
pub mod collections;
pub mod factory;
pub mod http;
pub mod messages;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] =
    &[http::ROUTES, collections::ROUTES];
