//! Errors of opening or joining a shared data folder.

use crate::wire;

/// An error of an engine that this crate does not know.
pub type BoxError = Box<dyn std::error::Error + Send + Sync>;

/// Why an opener did not open the engine.
#[derive(Debug, thiserror::Error)]
pub enum Refused {
    /// Another process has the engine open.
    #[error(transparent)]
    InUse(BoxError),
    /// The engine is on another host, which does not admit this one.
    #[error(transparent)]
    Denied(BoxError),
    /// Any other error; an immediate retry does not help.
    #[error(transparent)]
    Failed(BoxError),
}

/// Why a process could not join the processes that share a folder.
#[derive(Debug, thiserror::Error)]
pub enum ShareError {
    /// A process holds the folder and does not respond: it is paused, or does not share the folder.
    #[error("{0}; it does not answer")]
    InUse(BoxError),
    /// The engine is on another host, which does not admit this one.
    #[error(transparent)]
    Denied(BoxError),
    /// The engine could not be opened.
    #[error(transparent)]
    Failed(BoxError),
    /// No process serves the folder, and this process may not hold it.
    #[error("no process serves the data folder: {0}")]
    NotServed(std::io::Error),
    /// The holder has too many connections.
    #[error("the process that holds the data folder refuses this one: {0}")]
    Refused(String),
    /// The holder is a release that speaks another protocol.
    #[error(
        "the process that holds the data folder speaks version {theirs} of the sharing protocol, this one {}; \
        stop it, or use the same release",
        wire::VERSION
    )]
    Version {
        /// The holder's protocol version.
        theirs: u32,
    },
    /// The socket in the folder is another user's.
    #[error(
        "the process that holds the data folder runs as user {uid}, another than this one; use a folder of your own"
    )]
    ForeignUser {
        /// The user's id.
        uid: u32,
    },
}
