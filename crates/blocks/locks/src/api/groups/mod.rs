//! Group membership API over HTTP: members share the slots of a group.

pub mod http;
pub mod messages;
mod operation;
