//! The implementation for Linux.

pub(crate) mod children;
pub(crate) mod files;
pub(crate) mod processes;
pub(crate) mod sockets;
pub(crate) mod usage;
