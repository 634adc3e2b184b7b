//! Transactions in a runtime: apps and bindings as participants, the routes, and the problems.

pub(crate) mod codes;
pub mod http;
pub mod messages;
mod participants;
mod problems;

pub(crate) use participants::HostParticipants;
pub(crate) use problems::{foreign_branches, problems};

pub(crate) static ROUTES: &[&[outrigger_server::http::route::Route]] = &[http::ROUTES];
