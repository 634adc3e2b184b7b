//! Event streams and their projections over HTTP.

pub(crate) mod codes;
pub mod http;
pub mod messages;
pub mod projections;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] =
    &[http::ROUTES, projections::ROUTES];
