//! The implementation for macOS and other Unix systems. It has the same modules and items as the one for Linux.

pub(crate) mod children;
pub(crate) mod files;
pub(crate) mod processes;
pub(crate) mod sockets;
pub(crate) mod usage;
