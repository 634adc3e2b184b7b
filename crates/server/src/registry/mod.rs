//! Service registry API: the app instances that share the data folder, and the other hosts whose apps are called.
//!
//! The node maintains the registry; this module only reads it, through a [`RegistryView`].

pub mod forward;
pub mod http;
pub mod messages;
mod operation;
pub mod versions;

pub use crate::{
    host::registry_view::{RegisteredNode, RegistryView},
    peer_status::HostStatus,
};
pub(crate) use http::ROUTES;
