//! The companion: `outrigger-components`, a pluggable component that the runtime starts itself.
//!
//! It has Dapr's own components for the systems without a connector. Each [`Link`](super::Link) is one connection to it, and the
//! companion keeps one instance of a component for as long as that connection lasts. So after a restart, links reconnect and
//! initialise their instances as they do with any pluggable component.
//!
//! | file | what |
//! |---|---|
//! | `catalog.rs` | which types it has, and what the runtime must know about them |
//! | `service_bus.rs` | the properties of a message of Azure Service Bus |
//! | `launch.rs` | where the program is, and what it inherits |
//! | `process.rs` | starting, watching, restarting and stopping it |
//! | `output.rs` | its log |

mod catalog;
mod launch;
mod output;
mod process;
pub(super) mod service_bus;

pub use catalog::has_type;
pub(super) use catalog::{
    carries_metadata, consumer_id, exclusive_session, handlers_max, has_consumer_groups,
    has_dead_letters, is_mqtt, is_service_bus, location, reads_sessions, remove_handlers_max,
    unsettled_max,
};
pub use launch::Launch;
pub(super) use process::{Process, Processes};

use std::{io, path::PathBuf, process::ExitStatus};

/// The name of the program.
pub const PROGRAM: &str = "outrigger-components";
/// The remedy for a program that is missing.
pub const HOW_TO_INSTALL: &str = "install a package or an image of Outrigger, which has outrigger-components, or build the program with `cargo xtask components` (needs Go); if it is in another folder, name it with --components-program";

/// Why the companion does not run.
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum CompanionError {
    /// It is in none of the usual places.
    #[error("the program {PROGRAM} is neither beside the runtime's binary nor in PATH")]
    NotFound,
    /// The setting names something else.
    #[error("--components-program names {}, which is no executable file", .0.display())]
    NoProgram(PathBuf),
    /// There is no place for its socket.
    #[error("no folder can be made for its socket; set TMPDIR to a short path that is writable")]
    NoFolder,
    /// The operating system refuses.
    #[error("the program cannot be run: {0}")]
    Io(#[from] io::Error),
    /// It has ended.
    #[error("the program has ended ({0})")]
    Ended(ExitStatus),
    /// It hangs, or its socket has been deleted.
    #[error("the program does not respond")]
    Unresponsive,
    /// The runtime has stopped it.
    #[error("the runtime is shutting down")]
    Stopped,
}
