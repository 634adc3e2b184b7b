//! The real binary, killed and cut off repeatedly under load, with an independent check of the clients' history.
//!
//! ```text
//!   clients --HTTP--> nodes on one data folder        SIGKILL, or the file system shut down under them
//!      |                                                  |
//!      '--> history: what was read, written, answered     '--> the next start: how long until it serves
//!                    |
//!                    '--> keyspace::conformance::history::append: lost, doubled, torn or reordered commits
//! ```
//!
//! Clients append to lists: a complete read of a list shows every commit that built it. An acknowledged append must
//! stay in the lists forever, a refused one must never appear, and one without a response entirely or not at all; and
//! the order must be one that a single client could have seen. The short forms of the kills run in every test run,
//! everything else with `cargo xtask torture`.

mod load;
mod powercut;

use anyhow::{Context, Result, ensure};
use load::{Figures, Round};
use outrigger_tests::{Folder, Node, Start, node::Ports, wait::Stopwatch};
use std::{path::Path, time::Duration};

/// Kills between two checks; the lists of one bout stay short enough to be read whole.
const KILLS_PER_BOUT: usize = 4;

/// The results of a run of many kills.
#[derive(Debug, Default)]
struct Summary {
    kills: usize,
    figures: Figures,
    starts: Vec<Duration>,
}

impl Summary {
    /// Prints the summary, as progress of the long form.
    #[expect(clippy::print_stdout, reason = "the figures are what the run is for")]
    fn print(&mut self, what: &str) {
        self.starts.sort_unstable();
        let median = self.starts.get(self.starts.len() / 2).copied().unwrap_or_default();
        let worst = self.starts.last().copied().unwrap_or_default();
        println!(
            "torture: {} {what}, {}; start after it: median {} ms, worst {} ms",
            self.kills,
            self.figures.describe(),
            median.as_millis(),
            worst.as_millis()
        );
    }
}

fn sidecar(data: &Path, ports: Option<Ports>) -> Start {
    let start = Start::sidecar("torture").components().data(data);
    match ports {
        Some(ports) => start.ports(ports),
        None => start,
    }
}

/// A small random number that differs from run to run. It need not be repeatable, since the timing is not either.
fn random_below(below: u64) -> u64 {
    use std::hash::{BuildHasher, RandomState};
    RandomState::new().hash_one(0) % below.max(1)
}

/// Kills one of `count` nodes that share a folder, `kills` times, under load.
fn kill_repeatedly(kills: usize, count: usize) -> Result<Summary> {
    let data = Folder::new("torture")?;
    let mut nodes = Vec::new();
    for _ in 0..count {
        nodes.push(sidecar(data.path(), None).ready()?);
    }
    let ports: Vec<u16> = nodes.iter().map(|node| node.ports.http).collect();
    let mut summary = Summary::default();
    let mut before: Option<Round> = None;
    while summary.kills < kills {
        let current = Round::new(&ports, summary.kills)?;
        let shooting = current.under_load(|| {
            for _ in 0..KILLS_PER_BOUT.min(kills - summary.kills) {
                std::thread::sleep(Duration::from_millis(100 + random_below(500)));
                let victim = usize::try_from(random_below(count as u64))?;
                kill_and_restart(&mut nodes[victim], data.path(), &mut summary.starts)?;
                summary.kills += 1;
            }
            Ok(())
        });
        shooting?;
        let describe =
            || format!("after {} kills; the folder: {}", summary.kills, data.path().display());
        let figures = current.verify().with_context(describe)?;
        if let Some(before) = before.replace(current) {
            before.verify_later(ports[0]).with_context(describe)?;
        }
        summary.figures.add(figures);
        if summary.kills.is_multiple_of(100) && summary.kills < kills {
            summary.print("kills so far");
        }
    }
    for node in &nodes {
        node.assert_no_panic();
    }
    Ok(summary)
}

fn kill_and_restart(node: &mut Node, data: &Path, starts: &mut Vec<Duration>) -> Result<()> {
    node.assert_no_panic();
    node.kill()?;
    let watch = Stopwatch::start();
    *node = sidecar(data, Some(node.ports)).ready()?;
    starts.push(watch.elapsed());
    Ok(())
}

/// A count for the long forms, from an environment variable.
fn count_from_env(variable: &str, otherwise: usize) -> usize {
    std::env::var(variable).ok().and_then(|value| value.parse().ok()).unwrap_or(otherwise)
}

#[test]
fn twenty_kills_lose_nothing() -> Result<()> {
    let mut summary = kill_repeatedly(20, 1)?;
    ensure!(summary.figures.committed > 200, "too little was under way: {summary:?}");
    summary.print("kills of the only process");
    Ok(())
}

#[test]
fn twenty_kills_among_three_processes_lose_nothing() -> Result<()> {
    let mut summary = kill_repeatedly(20, 3)?;
    ensure!(summary.figures.committed > 200, "too little was under way: {summary:?}");
    summary.print("kills among three processes with one folder");
    Ok(())
}

#[test]
#[ignore = "many minutes: `cargo xtask torture`"]
fn a_thousand_kills_lose_nothing() -> Result<()> {
    let rounds = count_from_env("OUTRIGGER_ROUNDS", 1_000);
    kill_repeatedly(rounds, 1)?.print("kills of the only process");
    // Others go on while one is killed; the holder of the folder is among them one time in three.
    kill_repeatedly(rounds / 4, 3)?.print("kills among three processes with one folder");
    Ok(())
}
