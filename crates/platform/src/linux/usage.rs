//! This process's use of resources, from `/proc/self`.

use crate::{Usage, count_open_files};
use std::fs;

/// Clock ticks a second in `/proc`; a constant of the Linux interface, whatever the kernel was built with.
const TICKS_PER_SECOND: f64 = 100.0;
const BYTES_PER_KIB: f64 = 1024.0;

// Positions in `/proc/self/stat`, counted from the field after the program's name.
const USER_TICKS: usize = 11;
const SYSTEM_TICKS: usize = 12;
const START_TICKS: usize = 19;

/// Turns off transparent huge pages for this process. They make an idle runtime several times as large.
pub fn avoid_huge_pages() {
    // A kernel that refuses only costs memory.
    let _ = nix::sys::prctl::set_thp_disable(true);
}

/// What this process uses now.
#[must_use]
pub fn own_usage() -> Usage {
    let read = |path| fs::read_to_string(path).unwrap_or_default();
    let status = read("/proc/self/status");
    let stat = read("/proc/self/stat");
    let booted = field(&read("/proc/stat"), "btime");
    let started_after_boot = seconds(&stat, START_TICKS);
    let busy = seconds(&stat, USER_TICKS).zip(seconds(&stat, SYSTEM_TICKS));
    Usage {
        resident_bytes: field(&status, "VmRSS:").map(|kib| kib * BYTES_PER_KIB),
        virtual_bytes: field(&status, "VmSize:").map(|kib| kib * BYTES_PER_KIB),
        start_seconds: booted.zip(started_after_boot).map(|(booted, after)| booted + after),
        threads: field(&status, "Threads:"),
        open_files: count_open_files("/proc/self/fd"),
        cpu_seconds: busy.map(|(user, system)| user + system),
    }
}

/// The number in the line of `text` that starts with `name`.
fn field(text: &str, name: &str) -> Option<f64> {
    let line = text.lines().find_map(|line| line.strip_prefix(name))?;
    line.split_whitespace().next()?.parse().ok()
}

/// The ticks at `position` of `stat`, in seconds.
fn seconds(stat: &str, position: usize) -> Option<f64> {
    // The program's name is in parentheses and may hold spaces.
    let (_, fields) = stat.rsplit_once(')')?;
    let ticks: f64 = fields.split_whitespace().nth(position)?.parse().ok()?;
    Some(ticks / TICKS_PER_SECOND)
}
