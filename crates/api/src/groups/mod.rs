//! Group membership API over HTTP: members share the slots of a group.

mod http;
mod operation;

pub(crate) use http::ROUTES;
