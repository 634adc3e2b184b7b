//! This process's use of resources, as far as POSIX and `ps` report it.

use super::processes::column;
use crate::{Usage, count_open_files};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use nix::unistd::getpid;
use std::time::Duration;

const BYTES_PER_KIB: f64 = 1024.0;

/// Turns off transparent huge pages for this process, on a system that has them.
pub fn avoid_huge_pages() {}

/// What this process uses now.
#[must_use]
pub fn own_usage() -> Usage {
    let own = getpid().as_raw();
    let bytes = |name| column(own, name).parse().ok().map(|kib: f64| kib * BYTES_PER_KIB);
    Usage {
        resident_bytes: bytes("rss"),
        virtual_bytes: bytes("vsz"),
        open_files: count_open_files("/dev/fd"),
        cpu_seconds: cpu_seconds(),
        ..Usage::default()
    }
}

fn cpu_seconds() -> Option<f64> {
    let usage = getrusage(UsageWho::RUSAGE_SELF).ok()?;
    let microseconds = (usage.user_time() + usage.system_time()).num_microseconds();
    Some(Duration::from_micros(microseconds.try_into().ok()?).as_secs_f64())
}
