//! # Platform: what differs between operating systems
//!
//! Most items here have two implementations. `linux` uses `/proc`, `prctl` and inotify. `portable` serves macOS and other Unix
//! systems, and uses POSIX calls and the programs `sh`, `ps` and `lsof`. No other crate asks which system it runs on.
//!
//! | need | Linux | portable |
//! |---|---|---|
//! | processes and their ports | `/proc` | `ps` and `lsof` |
//! | a child ends when its parent is killed | `PR_SET_PDEATHSIG` | a shell that waits for a pipe to close |
//! | finding a descendant that has left its process group | `PR_SET_CHILD_SUBREAPER` | nothing |
//! | a Unix socket in a deep folder | `/proc/self/fd` | a symbolic link in `/tmp` |
//! | noticing that a file was removed | inotify | nothing: the caller polls |
//! | a port that another program has on all addresses | `bind` fails | a connection is tried first |
//! | giving up on unacknowledged TCP data | `TCP_USER_TIMEOUT` | nothing: keepalive and deadlines remain |
//! | bounding what the kernel holds for a slow reader | `TCP_NOTSENT_LOWAT` | nothing: the send buffer bounds it |
//! | this process's use of resources | `/proc/self` | `getrusage` and `ps` |
//! | the memory of a process tree | `/proc`, with shared pages counted once | the sum of the resident sizes of `ps` |
//! | an abstract Unix socket | supported | refused |
//! | a clock that counts suspend | `CLOCK_BOOTTIME` | `CLOCK_MONOTONIC` |
//! | a sync that survives a power cut | `fdatasync`, `fsync` | on macOS, `F_FULLFSYNC` |
//!
//! The sync needs no function here: `File::sync_data` and `File::sync_all` make those calls. A plain `fsync` on macOS leaves the
//! data in the drive's cache, so `clippy.toml` bans it.
#![forbid(unsafe_code)]

mod closed_socket;
mod disk_room;
mod group_tie;
#[cfg(all(target_os = "linux", not(feature = "portable")))]
mod linux;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
mod portable;
mod process_tree;
mod service_manager;
mod socket_folder;
#[cfg(test)]
mod tests;
mod uptime;

#[cfg(all(target_os = "linux", not(feature = "portable")))]
use linux as system;
#[cfg(any(not(target_os = "linux"), feature = "portable"))]
use portable as system;
use std::fmt;

pub use closed_socket::has_no_listener;
pub use disk_room::DiskRoom;
pub use group_tie::GroupTie;
pub use process_tree::ProcessTree;
pub use service_manager::{ServiceManager, ServiceState};
pub use socket_folder::SocketFolder;
pub use system::{
    children::{ChildTie, adopt_orphans, own_program, prepare_child},
    files::{Removals, file_watches_max},
    processes::{
        arguments, holder, is_running, name, own_children, ports_are_visible, started, summary,
        tree_ports, zombie_children,
    },
    sockets::{
        FULL_BACKLOG_REFUSES, ensure_port_is_unshared, is_full_queue, limit_unacknowledged_time,
        limit_unsent_bytes,
    },
    usage::{avoid_huge_pages, own_usage},
};
pub use uptime::uptime_ns;

/// The program that opens a URL in the user's browser.
pub const URL_OPENER: &str = if cfg!(target_os = "macos") { "open" } else { "xdg-open" };

/// A process that holds a port.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Holder {
    /// Its id.
    pub pid: i32,
    /// Its name, as `ps` shows it.
    pub name: String,
}

impl fmt::Display for Holder {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "process {} ({})", self.pid, self.name)
    }
}

/// A process that has not ended.
#[derive(Clone, Copy, Debug)]
struct LiveProcess {
    pid: i32,
    parent: i32,
    group: i32,
}

/// A cheap summary of a process tree: its processes and how many files each has open. Starting to listen opens one.
#[derive(Debug, PartialEq, Eq)]
pub struct ProcessSummary(Vec<(i32, u64)>);

/// What this process uses. A field is `None` if the system does not report it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Usage {
    /// Resident memory.
    pub resident_bytes: Option<f64>,
    /// Virtual memory.
    pub virtual_bytes: Option<f64>,
    /// The start of the process, in Unix time.
    pub start_seconds: Option<f64>,
    /// The number of threads.
    pub threads: Option<f64>,
    /// The number of open file descriptors.
    pub open_files: Option<f64>,
    /// User and system CPU time.
    pub cpu_seconds: Option<f64>,
}

/// Counts this process's open file descriptors, which `folder` lists.
fn count_open_files(folder: &str) -> Option<f64> {
    let count = std::fs::read_dir(folder).ok()?.count();
    u32::try_from(count).ok().map(f64::from)
}
