//! Supervision of apps as child processes: start, log forwarding, readiness, liveness, memory and stop.
//!
//! ```text
//!   start -> running -> ended -> (restart after a pause, or report)
//!               |
//!               +- lines of stdout and stderr, each with the app's name before it
//!               +- SIGTERM, grace, SIGKILL, to the whole process group
//! ```
//!
//! The invariants: every child leads its own process group, so that what it starts ends with it; a child never outlives
//! the runtime, not even one killed with SIGKILL (it gets SIGTERM on the parent's death); a child's output is
//! never lost between its last line and its end.

mod guard;
mod liveness;
mod log_forwarding;
mod memory;
mod open_files;
mod orphans;
mod port_watch;
mod process;
mod shim;

pub use guard::{GUARD, Guard, guard};
pub use liveness::{Hang, Liveness, LivenessProbe};
pub use log_forwarding::{LogForwarder, Prefix};
pub use memory::until_memory_exceeds;
pub use open_files::{is_short_of_open_files, raise_open_files};
pub use orphans::reap_orphans_if_first;
pub use port_watch::{AppPort, wait_for_port};
pub use process::{Command, ExitInfo, IfStopped, Process};
pub use shim::{SHIM, exec};
