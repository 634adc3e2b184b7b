//! A separate process that kills a child at a deadline, unless this process keeps moving that deadline.
//!
//! It is for a child that must not outlast a lease. This process cannot see to that while it is stopped, or after it was killed.
//! Deadlines are sent as readings of the machine's uptime, so a message that is late does not extend them.

use super::process::ExitInfo;
use crate::failure::Failure;
use nix::{
    sys::signal::{Signal, killpg},
    unistd::Pid,
};
use outrigger_kernel::{Mono, World, whole_nanos};
use outrigger_platform::{ProcessTree, own_program, uptime_ns};
use std::{
    collections::BTreeSet,
    ffi::OsString,
    io::{self, ErrorKind, Read, Write},
    os::{
        fd::{AsFd, OwnedFd},
        unix::net::UnixStream,
    },
    process::Stdio,
    time::Duration,
};
use tokio::process::{Child, Command};

/// The hidden first argument that makes this binary a guard: `outrigger @guard GROUP`, with a socket as its input.
pub const GUARD: &str = "@guard";

/// The bounds of one wait. A timer does not count the time in which the machine sleeps, so the clock is read again regularly.
const WAIT_MIN: Duration = Duration::from_millis(1);
const WAIT_MAX: Duration = Duration::from_secs(1);

/// Kills a process tree at a deadline. Dropping this ends the guard, and leaves the tree alone.
#[derive(Debug)]
pub struct Guard {
    _process: Child,
    socket: UnixStream,
    /// In nanoseconds of uptime.
    deadline: u64,
    /// Whether an earlier deadline had passed before it was moved.
    was_late: bool,
}

impl Guard {
    /// Guards the tree of the process group `group`, which may run `until` then.
    ///
    /// # Errors
    /// When the guard's process cannot be started.
    pub fn start(group: i32, until: Mono, world: &dyn World) -> Result<Self, Failure> {
        let spawn = || {
            let (socket, input) = UnixStream::pair()?;
            socket.set_nonblocking(true)?;
            let mut command = Command::new(own_program()?);
            command.arg(GUARD).arg(group.to_string());
            command.stdin(OwnedFd::from(input)).stdout(Stdio::null()).stderr(Stdio::null());
            // Ctrl+Z stops this process's whole group.
            command.process_group(0).kill_on_drop(true);
            io::Result::Ok((command.spawn()?, socket))
        };
        let (process, socket) = spawn()
            .map_err(|error| Failure::internal("the command's guard could not start").why(error))?;
        let mut guard = Self { _process: process, socket, deadline: u64::MAX, was_late: false };
        guard.extend(until, world);
        Ok(guard)
    }

    /// Lets the tree run `until` then.
    pub fn extend(&mut self, until: Mono, world: &dyn World) {
        // The uptime is read first, so that a pause between the two readings makes the deadline earlier.
        let now = uptime_ns();
        self.was_late |= now >= self.deadline;
        self.deadline = now.saturating_add(whole_nanos(until.since(world.mono())));
        // Without its guard, the child is still supervised by this process.
        drop(self.socket.write_all(&self.deadline.to_be_bytes()));
    }

    /// Whether the guard is the cause of the child's `ending`.
    pub fn has_caused(&self, ending: ExitInfo) -> bool {
        let has_expired = self.was_late || uptime_ns() >= self.deadline;
        has_expired && ending.signal == Some(Signal::SIGKILL as i32)
    }
}

/// The guard's own process. Returns its exit code.
pub fn guard(arguments: &[OsString]) -> u8 {
    let group = arguments.first().and_then(|group| group.to_str()?.parse::<i32>().ok());
    let Some(group) = group else { return 1 };
    let Ok(input) = io::stdin().as_fd().try_clone_to_owned() else { return 1 };
    let Some(deadline) = last_deadline(UnixStream::from(input)) else { return 1 };

    // If the parent has died, the child has got SIGTERM, and has the rest of its time to act on that.
    let mut groups = BTreeSet::from([group]);
    loop {
        groups = ProcessTree::find(&groups).groups;
        if groups.is_empty() {
            return 0;
        }
        if uptime_ns() >= deadline {
            for group in groups {
                // A group that is gone already needs no signal.
                let _ = killpg(Pid::from_raw(group), Signal::SIGKILL);
            }
            return 0;
        }
        std::thread::sleep(wait_towards(deadline));
    }
}

/// Reads deadlines until one passes or the parent is gone, and returns the last. `None` if there was none.
fn last_deadline(mut socket: UnixStream) -> Option<u64> {
    let mut message = [0; size_of::<u64>()];
    socket.read_exact(&mut message).ok()?;
    let mut deadline = u64::from_be_bytes(message);
    loop {
        // This fails only if the parent is gone, and then the read does not wait.
        drop(socket.set_read_timeout(Some(wait_towards(deadline))));
        match socket.read_exact(&mut message) {
            Ok(()) => deadline = u64::from_be_bytes(message),
            Err(error) if error.kind() == ErrorKind::WouldBlock && uptime_ns() < deadline => {}
            Err(_) => return Some(deadline),
        }
    }
}

fn wait_towards(deadline: u64) -> Duration {
    Duration::from_nanos(deadline.saturating_sub(uptime_ns())).clamp(WAIT_MIN, WAIT_MAX)
}
