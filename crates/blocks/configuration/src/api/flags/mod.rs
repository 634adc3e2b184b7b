//! Feature flag API over HTTP: management for operators, evaluation for OpenFeature SDKs.

pub(crate) mod choice;
pub(crate) mod hidden;
pub mod http;
pub mod messages;
pub mod ofrep;
mod operation;

pub use choice::SETTING as FLAG_STORE;
pub(crate) use operation::{connect, response_hook};
