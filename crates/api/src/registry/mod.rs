//! Service registry API: the app instances that share the data folder, and the other hosts whose apps are called.
//!
//! The binary maintains the registry; this module only reads it, through a [`RegistryView`].

mod http;
mod operation;

pub(crate) use http::ROUTES;
pub use operation::{HostStatus, RegisteredNode, RegistryView};
