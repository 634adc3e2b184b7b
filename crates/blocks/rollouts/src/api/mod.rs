//! Rollouts over HTTP.

pub(crate) mod codes;
pub mod http;
pub mod messages;
mod operation;
pub mod start;

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] =
    &[start::ROUTES, http::ROUTES];
