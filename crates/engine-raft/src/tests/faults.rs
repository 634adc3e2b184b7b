//! Three or five nodes under load and random faults. `OUTRIGGER_SEED` and `OUTRIGGER_SEEDS` choose the runs, `OUTRIGGER_SHOW`
//! prints what happens.

use super::{
    hosts::{FAST_DISK, Hosts},
    load::{self, History},
    storage,
};
use crate::{
    Cluster, Command, command,
    planted::{Bug, PLANTED},
};
use futures_util::FutureExt;
use outrigger_keyspace::{Direction, Entry, KeyRange, KeySpace};
use outrigger_sim::{
    Stream,
    disk::{IoFault, Kind, SimDisk, Survivors},
    simulation::LinkQuality,
};
use parking_lot::Mutex;
use std::{collections::BTreeMap, env, panic::catch_unwind, sync::Arc, time::Duration};

const FAULTS: usize = 14;

pub(super) fn rows(node: &Cluster) -> Vec<Entry> {
    let view = node.core.machine.view();
    let all = KeyRange::all();
    view.scan(&all, usize::MAX, Direction::Forward).now_or_never().unwrap().unwrap().entries
}

struct Run {
    hosts: Hosts,
    count: usize,
    random: Stream,
    history: Arc<Mutex<History>>,
    /// The rows that were seen at each revision, on any node.
    states: BTreeMap<u64, Vec<Entry>>,
    /// For each host: the term of the last vote that it considers synced, and whether a disk fault was injected.
    voted: Vec<u64>,
    has_disk_fault: Vec<bool>,
}

impl Run {
    fn start(&mut self, at: usize) {
        if self.hosts.host(at).node.is_some() {
            return;
        }

        let node = self.hosts.start(at);
        let term = node.core.machine.log.state().contents.vote.map_or(0, |vote| vote.term);
        assert!(term >= self.voted[at], "a vote was forgotten");
        for _ in 0..2 {
            drop(
                node.core
                    .world
                    .spawn("client", Box::pin(load::client(node.clone(), self.history.clone()))),
            );
        }
    }

    fn crash(&mut self, at: usize) {
        let Some(node) = self.hosts.host(at).node else { return };
        // A node without data has never been a voter, and joins anew.
        let voted = if node.has_data() { node.core.metrics().vote.leader_id.term } else { 0 };
        (self.voted[at], self.has_disk_fault[at]) = (voted, false);

        let seed = self.random.draw();
        self.hosts.crash(
            at,
            self.random.pick(&[
                Survivors::Nothing,
                Survivors::Everything,
                Survivors::Random { seed },
            ]),
        );
    }

    fn replace_disk(&mut self, at: usize) {
        self.crash(at);
        (self.hosts.all()[at].disk, self.voted[at]) = (SimDisk::new(0), 0);
    }

    /// Advances time, and checks the invariants.
    fn advance(&mut self, millis: u64) {
        for _ in 0..=millis / 50 {
            self.hosts.simulation.run_for(Duration::from_millis(50));
            let nodes = self.hosts.nodes();
            for empty in nodes.iter().filter(|node| !node.has_data()) {
                let mut members = nodes.iter().flat_map(|node| node.members());
                assert!(
                    !members.any(|member| member.node == empty.core.id && member.is_voter),
                    "a voter has no data"
                );
            }
        }
        for at in 0..self.count {
            let Some(node) = self.hosts.host(at).node else { continue };
            if node.core.stop.is_cancelled() {
                assert!(
                    self.has_disk_fault[at],
                    "a node with a sound disk failed: {:?}",
                    node.status().failed
                );
                self.crash(at);
            } else if node.has_data() {
                let revision = node.core.machine.last().revision;
                let rows = rows(&node);
                assert!(
                    *self.states.entry(revision).or_insert_with(|| rows.clone()) == rows,
                    "nodes differ at {revision}"
                );
            }
        }
    }

    fn heal(&mut self) {
        self.hosts.simulation.network().heal();
        for at in 0..self.count {
            self.hosts.host(at).machine.resume();
            self.hosts.all()[at].disk_time = FAST_DISK;
            self.hosts.all()[at].disk_hangs = false;
            self.hosts.all()[at].closed_to.clear();
            if self.has_disk_fault[at] {
                self.crash(at);
            }
            self.start(at);
        }
    }

    /// Heals, and waits until every node has every commit so far.
    fn settle(&mut self) {
        self.heal();
        self.hosts.wait("all are voters", || self.hosts.is_formed(self.count));
        (0..self.count).for_each(|at| self.catch_up(at));
    }

    fn catch_up(&self, at: usize) {
        let node = self.hosts.node(at);
        self.hosts.run(at, async move {
            while node.read_index.linearize().await.is_err() {
                node.core.world.sleep(node.core.tick()).await;
            }
        });
    }

    fn command(&self, at: usize, request: Command) {
        let Some(node) = self.hosts.host(at).node else { return };
        let transport = node.core.network.transport.clone();
        let asking = async move { drop(command(&*transport, &at.to_string(), request).await) };
        drop(node.core.world.spawn("operator", Box::pin(asking)));
    }

    /// Makes a follower lose entries that it has acknowledged. Raft survives that only while the other nodes are
    /// healthy.
    fn lose_synced_writes(&mut self) {
        self.settle();
        self.advance(2_500);
        let follower = (self.hosts.leader().unwrap() + 1) % self.count;
        self.hosts.host(follower).disk.let_syncs_lie("log-");
        self.advance(300);
        self.crash(follower);
        self.voted[follower] = 0;
        let host = self.hosts.host(follower);
        if storage(&host.disk.kill(), &*host.machine.process()).is_err() {
            self.replace_disk(follower);
        }
        self.settle();
    }

    /// Cuts the power of a node right after it has voted.
    fn crash_voter(&mut self, at: usize) {
        self.hosts.leader().into_iter().for_each(|leader| self.crash(leader));
        let Some(node) = self.hosts.host(at).node else { return };
        let term = || node.core.metrics().vote.leader_id.term;
        let before = term();
        self.hosts.simulation.run_until(Duration::from_secs(1), || term() > before);
        self.crash(at);
    }

    fn fault(&mut self) {
        let any = self.random.below(self.count as u64) as usize;
        let at = self.hosts.leader().filter(|_| self.random.chance(500)).unwrap_or(any);
        let host = self.hosts.host(at);
        let network = self.hosts.simulation.network();
        let others = (0..self.count).filter(|other| *other != at);
        let others: Vec<_> = others.map(|other| self.hosts.host(other).machine).collect();
        match self.random.below(46) {
            0..4 => self.crash(at),
            4..7 => (0..self.count).for_each(|at| self.crash(at)),
            7..10 => others.iter().for_each(|other| {
                network.cut(&host.machine, other);
                network.cut(other, &host.machine);
            }),
            10..12 => others.iter().for_each(|other| network.cut(other, &host.machine)),
            12..14 => network.cut(&host.machine, &others[any % others.len()]),
            14..17 if host.node.is_some() => host.machine.pause(),
            17..19 => host.machine.jump_wall(self.random.below(4_000) as i64 - 2_000),
            19 => host.machine.set_drift(self.random.below(200_000) as i64 - 100_000),
            20..23 => {
                self.hosts.all()[at].disk_time =
                    Duration::from_millis(self.random.pick(&[30, 200, 1_000]))
            }
            23..25 if host.node.is_some() => {
                self.has_disk_fault[at] = true;
                let kind =
                    self.random.pick(&[Kind::Sync, Kind::SyncFolder, Kind::Write, Kind::Name]);
                let fault =
                    if kind == Kind::Sync { IoFault::FailsAndForgets } else { IoFault::Fails };
                host.disk.plan(kind, self.random.below(8), fault);
            }
            25..27 => {
                let latency = (Duration::from_millis(1), Duration::from_millis(20));
                network.set_quality(LinkQuality {
                    latency,
                    loss: 20,
                    duplication: 0,
                    lateness: 20,
                    late_by: Duration::from_secs(3),
                });
            }
            27 => self.command(at, Command::HandOver),
            28..30
                if self.hosts.nodes().len() == self.count && self.hosts.is_formed(self.count) =>
            {
                self.replace_disk(at);
                self.hosts.all()[at].disk_time = Duration::from_millis(100);
                self.start(at);
            }
            30 => self.lose_synced_writes(),
            31 => self.crash_voter(at),
            // These last until a leader has given way.
            32..35 => {
                let closed_to =
                    (0..self.count).filter(|other| *other != at && self.random.chance(700));
                self.hosts.all()[at].closed_to = closed_to.collect();
                self.advance(2_500);
            }
            35..37 if host.node.is_some() => {
                self.hosts.all()[at].disk_hangs = true;
                self.advance(2_500);
            }
            _ => self.heal(),
        }
    }
}

impl Drop for Run {
    #[expect(clippy::print_stdout, reason = "it was asked for")]
    fn drop(&mut self) {
        print!("{}", self.hosts.simulation.take_trace());
    }
}

/// Runs one seed, and returns a hash of everything that happened.
fn run(seed: u64) -> u64 {
    let count = if seed % 4 == 3 { 5 } else { 3 };
    let hosts = Hosts::new(seed, count);
    if env::var_os("OUTRIGGER_SHOW").is_some() {
        hosts.simulation.keep_trace();
    }

    let random = hosts.simulation.stream("faults");
    let voted = vec![0; count];
    let has_disk_fault = vec![false; count];
    let mut run = Run {
        hosts,
        count,
        random,
        history: Arc::default(),
        states: BTreeMap::new(),
        voted,
        has_disk_fault,
    };
    run.heal();
    run.hosts.wait("five voters", || {
        run.command(0, Command::Promote);
        // A cluster of three is formed under faults.
        count == 3 || run.hosts.is_formed(count)
    });
    for _ in 0..FAULTS {
        let millis = run.random.pick(&[0, 100, 300, 700, 1_000, 2_000]);
        run.advance(millis);
        for at in 0..count {
            if run.random.chance(600) {
                run.start(at);
            }
        }
        run.fault();
    }

    run.settle();
    run.advance(1_000);
    run.history.lock().is_over = true;
    run.hosts.wait("the clients end", || Arc::strong_count(&run.history) == 1);

    // Let delayed messages arrive, then let every lease expire.
    run.advance(3_000);
    (0..count).for_each(|at| run.hosts.host(at).machine.jump_wall(3_600_000));
    run.advance(6_000);
    run.settle();
    run.advance(0);
    run.history.lock().verify(&rows(&run.hosts.node(0)));
    run.hosts.simulation.hash()
}

#[test]
fn nothing_is_lost_doubled_or_stale() {
    let number =
        |name, default| env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let first = number("OUTRIGGER_SEED", 0);
    let seeds = first..first + number("OUTRIGGER_SEEDS", 4);
    let failed: Vec<u64> =
        seeds.filter(|seed| catch_unwind(|| run(*seed)).is_err()).take(10).collect();
    assert_eq!(failed, [0; 0], "play one again with: cargo xtask sim --only cluster --seed N");
}

#[test]
fn a_node_joins_again_if_the_leader_loses_the_entry_that_added_it() {
    run(140);
}

#[test]
fn a_seed_replays_exactly() {
    assert_eq!(run(2), run(2));
}

#[test]
fn planted_bugs_are_found() {
    // Each search begins at a seed that found the bug.
    for (bug, first) in [
        (Bug::AcknowledgeBeforeSync, 5),
        (Bug::VoteWithoutSync, 12),
        (Bug::LoseEntriesAtCheckpoint, 7),
        (Bug::PromoteEmptyLearner, 9),
        (Bug::ResendUnderNewId, 7),
    ] {
        PLANTED.set(Some(bug));
        let found = (first..first + 100).find(|seed| catch_unwind(|| run(*seed)).is_err());
        assert!(found.is_some(), "{bug:?} was not found");
    }
}
