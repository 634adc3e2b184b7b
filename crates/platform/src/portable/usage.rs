//! This process's use of resources, as far as POSIX reports it.

use crate::{Usage, count_open_files};
use nix::sys::{
    resource::{UsageWho, getrusage},
    time::TimeValLike,
};
use std::time::Duration;

/// What this process uses now.
#[must_use]
pub fn own_usage() -> Usage {
    Usage {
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
