//! Processes and the ports that they listen on, from `ps` and `lsof`. macOS ships both.
//!
//! Without `lsof` no port is found, and the callers continue without the result.

use crate::{Holder, LiveProcess, ProcessSummary};
use nix::{errno::Errno, sys::signal::kill, unistd::Pid};
use std::{
    collections::BTreeSet,
    io,
    path::Path,
    process::{Command, Output, Stdio},
};

const MONTHS: [&str; 12] =
    ["Jan", "Feb", "Mar", "Apr", "May", "Jun", "Jul", "Aug", "Sep", "Oct", "Nov", "Dec"];

/// The start time of a process that exists, if `ps` cannot tell more.
const UNKNOWN_START: u64 = 0;

/// The process that listens on `port`, when it can be found (other users' processes often cannot).
#[must_use]
pub fn holder(port: u16) -> Option<Holder> {
    let listed = printed(listeners(&format!("-iTCP:{port}")).output());
    let pid = fields(&listed, 'p').next()?.parse().ok()?;
    Some(Holder { pid, name: name(pid) })
}

/// The ports that the process `root` and the other members of its process group listen on, lowest first.
pub async fn tree_ports(root: i32) -> BTreeSet<u16> {
    let mut lsof = listeners("-iTCP");
    lsof.args(["-a", "-g", &root.to_string()]);
    let listed = printed(tokio::process::Command::from(lsof).kill_on_drop(true).output().await);
    fields(&listed, 'n').filter_map(|address| address.rsplit_once(':')?.1.parse().ok()).collect()
}

/// Whether [`holder`] and [`tree_ports`] can find anything on this machine.
#[must_use]
pub fn ports_are_visible() -> bool {
    command("lsof").arg("-v").output().is_ok()
}

/// Summarises the process tree of `root` for less than the cost of [`tree_ports`]. This system has no way to do that.
#[must_use]
pub fn summary(_root: i32) -> Option<ProcessSummary> {
    None
}

/// The children of this process, running or not.
#[must_use]
pub fn own_children() -> BTreeSet<i32> {
    // `pgrep` leaves itself out.
    let listed = printed(command("pgrep").args(["-P", &std::process::id().to_string()]).output());
    listed.lines().filter_map(|pid| pid.trim().parse().ok()).collect()
}

/// The children of this process that have ended and were not waited for.
#[must_use]
pub fn zombie_children() -> BTreeSet<i32> {
    let own = std::process::id().to_string();
    let listed =
        printed(command("ps").args(["-A", "-o", "pid=", "-o", "ppid=", "-o", "state="]).output());
    let zombie = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [pid, parent, state] if parent == own && state.starts_with('Z') => pid.parse().ok(),
        _ => None,
    };
    listed.lines().filter_map(zombie).collect()
}

/// All processes that have not ended.
pub(crate) fn live_processes() -> Vec<LiveProcess> {
    let columns = ["-o", "pid=", "-o", "ppid=", "-o", "pgid=", "-o", "state="];
    let listed = printed(command("ps").arg("-A").args(columns).output());
    let live = |line: &str| match line.split_whitespace().collect::<Vec<_>>()[..] {
        [pid, parent, group, state] if !state.starts_with('Z') => Some(LiveProcess {
            pid: pid.parse().ok()?,
            parent: parent.parse().ok()?,
            group: group.parse().ok()?,
        }),
        _ => None,
    };
    listed.lines().filter_map(live).collect()
}

/// The sum of the resident sizes of `pids` in bytes, if that is more than `limit`.
pub(crate) fn memory_above(pids: &BTreeSet<i32>, limit: u64) -> Option<u64> {
    let pids: Vec<String> = pids.iter().map(ToString::to_string).collect();
    let listed = printed(command("ps").args(["-o", "rss=", "-p", &pids.join(",")]).output());
    let kib: u64 = listed.lines().filter_map(|line| line.trim().parse::<u64>().ok()).sum();
    let used = kib * 1024;
    (used > limit).then_some(used)
}

/// A number for the start time of a live process, which together with its id is unique. `None` if the process is gone or a
/// zombie.
#[must_use]
pub fn started(pid: i32) -> Option<u64> {
    // Callers delete the files of a process that is gone, so a failure of `ps` must not look like that.
    if pid <= 0 || kill(Pid::from_raw(pid), None) == Err(Errno::ESRCH) {
        return None;
    }
    if column(pid, "state").starts_with('Z') {
        return None;
    }
    Some(start_number(&column(pid, "lstart")).unwrap_or(UNKNOWN_START))
}

/// Whether the process for which [`started`] returned `start` still runs. If `ps` cannot tell, any process with that id counts.
#[must_use]
pub fn is_running(pid: i32, start: u64) -> bool {
    started(pid).is_some_and(|now| now == start || now == UNKNOWN_START || start == UNKNOWN_START)
}

/// The name of a process, empty when it is gone.
#[must_use]
pub fn name(pid: i32) -> String {
    // On macOS this column has the whole path.
    let program = column(pid, "comm");
    Path::new(&program).file_name().unwrap_or_default().to_string_lossy().into_owned()
}

/// The command line of a process, empty when it is gone. An argument with spaces in it comes back as several.
#[must_use]
pub fn arguments(pid: i32) -> Vec<String> {
    column(pid, "args").split_whitespace().map(str::to_owned).collect()
}

/// Turns `Thu Dec  3 09:41:07 2026` into 20261203094107.
fn start_number(date: &str) -> Option<u64> {
    let [_weekday, month, day, time, year] = date.split_whitespace().collect::<Vec<_>>()[..] else {
        return None;
    };
    let month = MONTHS.iter().position(|known| *known == month)? + 1;
    format!("{year}{month:02}{day:0>2}{}", time.replace(':', "")).parse().ok()
}

/// What `ps` shows for a process in the column `name`.
pub(super) fn column(pid: i32, name: &str) -> String {
    let mut ps = command("ps");
    ps.args(["-ww", "-o", &format!("{name}="), "-p", &pid.to_string()]);
    printed(ps.output()).trim().to_owned()
}

/// The command that lists the listening sockets among `selection`, as process ids (`p`) and addresses (`n`).
fn listeners(selection: &str) -> Command {
    let mut lsof = command("lsof");
    lsof.args(["-n", "-P", selection, "-sTCP:LISTEN", "-Fpn"]);
    lsof
}

/// The values of one field in the output of `lsof`, where each line starts with the letter of its field.
fn fields(listed: &str, letter: char) -> impl Iterator<Item = &str> {
    listed.lines().filter_map(move |line| line.strip_prefix(letter))
}

/// A command whose output does not depend on the user's language or time zone.
fn command(program: &str) -> Command {
    let mut command = Command::new(program);
    // The user's own path may lack the folder of `lsof`.
    command.env("PATH", "/bin:/usr/bin:/usr/sbin:/usr/local/bin:/usr/local/sbin");
    command.env("LC_ALL", "C").env("TZ", "UTC").stdin(Stdio::null());
    command
}

/// What a command printed; nothing if it did not run. Both programs exit with an error when they find nothing.
fn printed(output: io::Result<Output>) -> String {
    output.map(|output| String::from_utf8_lossy(&output.stdout).into_owned()).unwrap_or_default()
}

#[cfg(test)]
mod tests {
    use super::start_number;

    #[test]
    fn a_start_time_becomes_a_number() {
        assert_eq!(start_number("Thu Dec  3 09:41:07 2026"), Some(20_261_203_094_107));
        assert_eq!(start_number("Sun Jan 31 23:00:00 2027"), Some(20_270_131_230_000));
        assert_eq!(start_number(""), None);
    }
}
