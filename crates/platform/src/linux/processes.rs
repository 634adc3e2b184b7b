//! Reads Linux's `/proc`: which process listens on which port, and process trees.
//!
//! Used to find the process that holds a taken port, and the port that a started app listens on. Without `/proc` both
//! lookups return nothing, and the callers continue without the result.

use crate::{Holder, LiveProcess, ProcessSummary};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs::{self, File},
    io::Read,
    path::Path,
};

/// Buffer size for about fifty child process ids.
const CHILDREN_BYTES: usize = 512;

/// The process that listens on `port`, when it can be found (other users' processes often cannot).
pub fn holder(port: u16) -> Option<Holder> {
    let listeners = listeners();
    let wanted: BTreeSet<u64> =
        listeners.into_iter().filter(|(_, at)| *at == port).map(|(inode, _)| inode).collect();
    if wanted.is_empty() {
        return None;
    }
    let pid = pids().find(|pid| !sockets(*pid).is_disjoint(&wanted))?;
    Some(Holder { pid, name: name(pid) })
}

/// The ports that the process `root` and its descendants listen on, lowest first. Costs a few reads per process in that
/// tree, however many others the machine runs.
pub async fn tree_ports(root: i32) -> BTreeSet<u16> {
    let owned: BTreeSet<u64> = process_tree(root).into_iter().flat_map(sockets).collect();
    if owned.is_empty() {
        return BTreeSet::new();
    }
    let listeners = listeners();
    owned.iter().filter_map(|inode| listeners.get(inode).copied()).collect()
}

/// Whether [`holder`] and [`tree_ports`] can find anything on this machine.
pub fn ports_are_visible() -> bool {
    Path::new("/proc/net/tcp").exists()
}

/// Summarises the process tree of `root`, for less than a tenth of the cost of [`tree_ports`]. Equal summaries mean
/// that a change is unlikely; only children of each process's main thread are seen. `None` if the kernel does not count
/// open files (before Linux 6.2) or there is no such process.
pub fn summary(root: i32) -> Option<ProcessSummary> {
    let mut seen = Vec::new();
    let mut open = vec![root];
    while let Some(pid) = open.pop() {
        if seen.iter().any(|(known, _)| *known == pid) {
            continue;
        }
        let files = fs::metadata(format!("/proc/{pid}/fd")).map_or(0, |fd| fd.len());
        seen.push((pid, files));
        open.extend(children(pid));
    }
    seen.iter().any(|(_, files)| *files > 0).then_some(ProcessSummary(seen))
}

/// The children of a process's main thread.
fn children(pid: i32) -> Vec<i32> {
    let mut text = [0; CHILDREN_BYTES];
    let read = |mut file: File| file.read(&mut text);
    let length = File::open(format!("/proc/{pid}/task/{pid}/children")).and_then(read);
    // Children that do not fit in the buffer are found by the full scan.
    let text = String::from_utf8_lossy(&text[..length.unwrap_or(0)]);
    text.split_whitespace().filter_map(|child| child.parse().ok()).collect()
}

/// The children of this process that have ended and were not waited for.
pub fn zombie_children() -> BTreeSet<i32> {
    let own = i32::try_from(std::process::id()).unwrap_or_default();
    let ended = |pid: &i32| stat(*pid).is_some_and(|stat| stat.state == 'Z' && stat.parent == own);
    pids().filter(ended).collect()
}

/// The children of this process, running or not.
#[must_use]
pub fn own_children() -> BTreeSet<i32> {
    let own = nix::unistd::getpid().as_raw();
    pids().filter(|pid| stat(*pid).is_some_and(|stat| stat.parent == own)).collect()
}

/// All processes that have not ended.
pub(crate) fn live_processes() -> Vec<LiveProcess> {
    let live = |pid| {
        let Stat { state, parent, group, threads, .. } = stat(pid)?;
        // A process shows as a zombie as soon as its main thread has ended, although other threads still hold its files.
        let has_ended = matches!(state, 'Z' | 'X') && threads <= 1;
        (!has_ended).then_some(LiveProcess { pid, parent, group })
    };
    pids().filter_map(live).collect()
}

/// The anonymous, shared and swapped memory of `pids` in bytes, if that is more than `limit`.
pub(crate) fn memory_above(pids: &BTreeSet<i32>, limit: u64) -> Option<u64> {
    let resident = |pid| sum_of_sizes(pid, "status", ["RssAnon:", "RssShmem:", "VmSwap:"]);
    let upper_bound: u64 = pids.iter().filter_map(|pid| resident(*pid)).sum();
    if upper_bound <= limit {
        return None;
    }

    // Forked workers share most of their pages, and each resident size counts them again. Proportional sizes do not, but the
    // kernel walks the page tables for them. They are missing before Linux 5.3, and for a process of another user.
    let proportional =
        |pid| sum_of_sizes(pid, "smaps_rollup", ["Pss_Anon:", "Pss_Shmem:", "SwapPss:"]);
    let used: u64 =
        pids.iter().filter_map(|pid| proportional(*pid).or_else(|| resident(*pid))).sum();
    (used > limit).then_some(used)
}

/// Adds up the lines `names` of a file of a process, in bytes. `None` if a line is missing.
fn sum_of_sizes(pid: i32, file: &str, names: [&str; 3]) -> Option<u64> {
    let text = fs::read_to_string(format!("/proc/{pid}/{file}")).ok()?;
    let bytes = |name: &str| {
        let line = text.lines().find_map(|line| line.strip_prefix(name))?;
        let kib: u64 = line.split_whitespace().next()?.parse().ok()?;
        Some(kib * 1024)
    };
    names.into_iter().map(bytes).sum()
}

/// `root` and its descendants. On a kernel that does not list children, the members of its process group instead.
fn process_tree(root: i32) -> BTreeSet<i32> {
    let mut found = BTreeSet::new();
    let mut open = vec![root];
    while let Some(pid) = open.pop() {
        if !found.insert(pid) {
            continue;
        }

        let threads = fs::read_dir(format!("/proc/{pid}/task")).into_iter().flatten().flatten();
        for thread in threads {
            match fs::read_to_string(thread.path().join("children")) {
                Ok(children) => {
                    open.extend(
                        children.split_whitespace().filter_map(|child| child.parse::<i32>().ok()),
                    );
                }
                Err(error)
                    if error.kind() == std::io::ErrorKind::NotFound && thread.path().exists() =>
                {
                    return pids()
                        .filter(|pid| stat(*pid).is_some_and(|stat| stat.group == root))
                        .collect();
                }
                Err(_) => {}
            }
        }
    }
    found
}

/// The start time of a live process in clock ticks since boot, which together with its id is unique. `None` if the
/// process is gone or a zombie.
pub fn started(pid: i32) -> Option<u64> {
    stat(pid).filter(|stat| !matches!(stat.state, 'Z' | 'X')).map(|stat| stat.started)
}

/// Whether the process for which [`started`] returned `start` still runs.
pub fn is_running(pid: i32, start: u64) -> bool {
    started(pid) == Some(start)
}

/// The name of a process, empty when it is gone.
pub fn name(pid: i32) -> String {
    fs::read_to_string(format!("/proc/{pid}/comm")).unwrap_or_default().trim().to_owned()
}

/// The command line of a process, empty when it is gone.
pub fn arguments(pid: i32) -> Vec<String> {
    let line = fs::read(format!("/proc/{pid}/cmdline")).unwrap_or_default();
    String::from_utf8_lossy(&line).split_terminator('\0').map(str::to_owned).collect()
}

struct Stat {
    state: char,
    parent: i32,
    group: i32,
    threads: u32,
    started: u64,
}

/// `pid (name) state ppid pgrp ...`; the name may hold spaces and parentheses, so the fields begin after the last one.
fn stat(pid: i32) -> Option<Stat> {
    let text = fs::read_to_string(format!("/proc/{pid}/stat")).ok()?;
    let (_, fields) = text.rsplit_once(')')?;
    let fields: Vec<&str> = fields.split_whitespace().collect();
    Some(Stat {
        state: fields.first()?.chars().next()?,
        parent: fields.get(1)?.parse().ok()?,
        group: fields.get(2)?.parse().ok()?,
        threads: fields.get(17)?.parse().ok()?,
        started: fields.get(19)?.parse().ok()?,
    })
}

fn pids() -> impl Iterator<Item = i32> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok())
}

/// The inodes of the sockets a process holds.
fn sockets(pid: i32) -> BTreeSet<u64> {
    let entries = fs::read_dir(format!("/proc/{pid}/fd")).into_iter().flatten().flatten();
    let links = entries.filter_map(|entry| fs::read_link(entry.path()).ok());
    links
        .filter_map(|link| link.to_str()?.strip_prefix("socket:[")?.strip_suffix(']')?.parse().ok())
        .collect()
}

/// Listening TCP sockets: inode to port.
fn listeners() -> BTreeMap<u64, u16> {
    let tables = ["/proc/net/tcp", "/proc/net/tcp6"]
        .map(|path| fs::read_to_string(path).unwrap_or_default());
    tables.iter().flat_map(|table| table.lines().skip(1)).filter_map(listener).collect()
}

/// One line of `/proc/net/tcp`: `sl local_address rem_address st ... inode`; state 0A is LISTEN.
fn listener(line: &str) -> Option<(u64, u16)> {
    // A busy machine has tens of thousands of other sockets, so their lines are read only up to the state.
    let mut fields = line.split_ascii_whitespace();
    let local_address = fields.nth(1)?;
    let state = fields.nth(1)?;
    if state != "0A" {
        return None;
    }
    let inode = fields.nth(5)?;
    let (_, port) = local_address.rsplit_once(':')?;
    Some((inode.parse().ok()?, u16::from_str_radix(port, 16).ok()?))
}

#[cfg(test)]
mod tests {
    use super::{listener, summary};

    #[test]
    fn a_line_of_the_tcp_table_is_parsed() {
        let line = "   0: 0100007F:0DAC 00000000:0000 0A 00000000:00000000 00:00000000 00000000  1000        0 34567 1";
        assert_eq!(listener(line), Some((34567, 3500)));
        assert_eq!(listener(&line.replace(" 0A ", " 01 ")), None);
        assert_eq!(listener("garbage"), None);
    }

    /// Uses a separate shell, since other tests open files in this process.
    #[test]
    fn a_summary_changes_with_a_file_and_with_a_child() {
        use std::io::{Read, Write};

        // The shell reports each step, since it has further files open while it starts or redirects.
        let steps =
            "read go; echo; read go; exec 9</dev/null; echo; read go; sleep 60 & echo; read go";
        let mut shell = std::process::Command::new("sh")
            .args(["-c", steps])
            .stdin(std::process::Stdio::piped())
            .stdout(std::process::Stdio::piped())
            .spawn()
            .unwrap();
        let root = i32::try_from(shell.id()).unwrap();
        let mut after_step = || {
            shell.stdin.as_mut().unwrap().write_all(b"go\n").unwrap();
            shell.stdout.as_mut().unwrap().read_exact(&mut [0]).unwrap();
            summary(root).unwrap()
        };
        let at_first = after_step();
        let with_file = after_step();
        assert_ne!(with_file, at_first);
        assert_ne!(after_step(), with_file);

        drop(shell.stdin.take());
        for pid in super::process_tree(root) {
            let _ = nix::sys::signal::kill(
                nix::unistd::Pid::from_raw(pid),
                nix::sys::signal::Signal::SIGKILL,
            );
        }
        shell.wait().unwrap();
        assert_eq!(summary(root), None, "no such process");
    }
}
