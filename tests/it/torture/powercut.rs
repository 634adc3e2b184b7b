//! Power cuts on a file system of its own: an ext4 on a device that can be copied in one instant.
//!
//! ```text
//!   outer   a file, mounted as XFS, because XFS copies a file by reference at one moment
//!     disk    a file on it, mounted as ext4: here the binary runs under load
//!     cut     disk, copied by reference while all goes on: what a power cut at that moment would have left
//!               mounted as ext4 (the journal is played back), a second binary is started on it, and judged
//! ```
//!
//! The copy has every write that the device had completed and nothing else, so commits acknowledged before the copy
//! began must be there, and those in flight may be. The obvious alternative, the shutdown ioctl of ext4 and XFS under
//! the running process, is unreliable: a bare loop that appends and syncs loses acknowledged appends to it (3 in 60
//! rounds), because a sync that races with the shutdown may report success; with copies it lost none in 120.
//!
//! It needs root, loop devices, and XFS in the kernel. A machine without them cannot do it, and the short form says so.

use super::{Summary, count_from_env, load::Round, random_below, sidecar};
use anyhow::{Context, Result, ensure};
use outrigger_tests::{
    Folder, tools,
    wait::{Stopwatch, WaitLimit},
};
use std::{
    ops::Range,
    path::{Path, PathBuf},
    process::Command,
    time::Duration,
};

/// A disk that can be copied in an instant.
struct CopyableDisk {
    home: Folder,
    mounted: Vec<PathBuf>,
}

impl CopyableDisk {
    fn new() -> Result<Self> {
        let mut island = Self { home: Folder::new("island")?, mounted: Vec::new() };
        let outer = island.home.join("outer");
        std::fs::File::create(&outer)?.set_len(4 << 30)?;
        run("mkfs.xfs", &["-q", "-m", "reflink=1", &outer.to_string_lossy()])
            .context("a power cut needs mkfs.xfs: apt-get install xfsprogs")?;
        island.mount(&outer, "sea")?;
        let disk = island.disk();
        std::fs::File::create(&disk)?.set_len(1 << 30)?;
        run("mkfs.ext4", &["-q", "-F", &disk.to_string_lossy()])?;
        island.mount(&disk, "disk")?;
        Ok(island)
    }

    fn disk(&self) -> PathBuf {
        self.home.join("sea/disk")
    }

    fn mount(&mut self, image: &Path, name: &str) -> Result<PathBuf> {
        let mounted = self.home.join(name);
        std::fs::create_dir_all(&mounted)?;
        run("mount", &["-o", "loop", &image.to_string_lossy(), &mounted.to_string_lossy()])?;
        self.mounted.push(mounted.clone());
        Ok(mounted)
    }

    /// Copies the disk as a power cut now would leave it.
    fn cut(&self) -> Result<PathBuf> {
        let cut = self.home.join("sea/cut");
        let disk = self.disk();
        let copy = cut.to_string_lossy();
        run("cp", &["--reflink=always", &disk.to_string_lossy(), &copy])?;
        Ok(cut)
    }

    fn unmount(&mut self, mounted: &Path) -> Result<()> {
        let limit = WaitLimit::of(Duration::from_secs(10));
        loop {
            let done = run("umount", &[&mounted.to_string_lossy()]);
            if done.is_ok() || limit.is_over() {
                self.mounted.retain(|other| other != mounted);
                return done;
            }
            limit.pause();
        }
    }
}

impl Drop for CopyableDisk {
    fn drop(&mut self) {
        for mounted in std::mem::take(&mut self.mounted).iter().rev() {
            drop(run("umount", &["-l", &mounted.to_string_lossy()]));
        }
    }
}

fn run(program: &str, arguments: &[&str]) -> Result<()> {
    let output = Command::new(program).args(arguments).output();
    let output = output.with_context(|| format!("cannot run {program}"))?;
    let complaint = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{program} {arguments:?}: {complaint}");
    Ok(())
}

/// Why this machine cannot run the test, if so.
fn obstacle() -> Option<&'static str> {
    let filesystems = std::fs::read_to_string("/proc/filesystems").unwrap_or_default();
    if !tools::is_root() {
        Some("mounting needs root")
    } else if !Path::new("/dev/loop-control").exists() {
        Some("the kernel has no loop devices")
    } else if !filesystems.lines().any(|line| line.trim() == "xfs") {
        Some("the kernel has no XFS, whose copies are instants")
    } else {
        None
    }
}

fn cut_repeatedly(cuts: usize) -> Result<Summary> {
    let mut island = CopyableDisk::new()?;
    let mut summary = Summary::default();
    let node = sidecar(&island.home.join("disk/data"), None).ready()?;
    let mut before: Option<Round> = None;
    while summary.kills < cuts {
        // New lists for every cut, and no load during the check: the amount read grows with the square of the time.
        let current = Round::new(&[node.ports.http], summary.kills)?;
        let (cut, moment) = current.under_load(|| {
            std::thread::sleep(Duration::from_millis(50 + random_below(300)));
            let begun = current.tick();
            let cut = island.cut()?;
            let moment = begun..current.tick();
            std::thread::sleep(Duration::from_millis(random_below(50)));
            Ok((cut, moment))
        })?;
        one(&mut island, &cut, moment, (&current, before.as_ref()), &mut summary)
            .with_context(|| format!("power cut {}", summary.kills))?;
        summary.figures.add(current.verify()?);
        before = Some(current);
        if summary.kills.is_multiple_of(100) && summary.kills < cuts {
            summary.print("power cuts so far");
        }
    }
    node.assert_no_panic();
    drop(node);
    Ok(summary)
}

/// Checks one cut: starts a node on the copy, reads it, and discards it. The copy was made at `moment` of the first
/// bout; the second bout was over by then.
fn one(
    island: &mut CopyableDisk,
    cut: &Path,
    moment: Range<u64>,
    (during, before): (&Round, Option<&Round>),
    summary: &mut Summary,
) -> Result<()> {
    let mounted = island.mount(cut, "cut")?;
    let watch = Stopwatch::start();
    let node = sidecar(&mounted.join("data"), None).ready()?;
    summary.starts.push(watch.elapsed());
    summary.kills += 1;
    during.verify_cut(moment, node.ports.http)?;
    if let Some(before) = before {
        before.verify_later(node.ports.http)?;
    }
    node.assert_no_panic();
    drop(node);
    island.unmount(&mounted)?;
    Ok(std::fs::remove_file(cut)?)
}

#[test]
fn ten_power_cuts_lose_nothing() -> Result<()> {
    if let Some(obstacle) = obstacle() {
        outrigger_tests::skip::because(obstacle);
        return Ok(());
    }
    let mut summary = cut_repeatedly(10)?;
    ensure!(summary.figures.committed > 100, "too little was under way: {summary:?}");
    summary.print("power cuts");
    Ok(())
}

#[test]
#[ignore = "many minutes: `cargo xtask torture`"]
fn many_power_cuts_lose_nothing() -> Result<()> {
    let obstacle = obstacle();
    ensure!(obstacle.is_none(), "this machine cannot: {}", obstacle.unwrap_or_default());
    let mut summary = cut_repeatedly(count_from_env("OUTRIGGER_CUTS", 200))?;
    summary.print("power cuts");
    Ok(())
}
