//! What an operator does to a cluster, and what it does without a majority; simulated, so times are exact.

use super::{faults::rows, hosts::Hosts, storage};
use crate::{
    Command, command, is_new, join,
    log::Contents,
    planted::{Bug, PLANTED},
    recover,
};
use futures_util::FutureExt;
use outrigger_engine_local::{Goal, Local, Options, restore};
use outrigger_kernel::Wall;
use outrigger_keyspace::{
    CommitError, CommitId, Committed, KeyRange, KeySpace, Level, StoreFault, Transaction, Write,
};
use outrigger_sim::disk::Survivors;
use std::{io, panic::catch_unwind, sync::Arc, time::Duration};

/// Three voters, of which the first leads, and two more hosts.
pub(super) fn three_voters() -> Hosts {
    let mut hosts = Hosts::new(1, 5);
    (0..3).for_each(|at| drop(hosts.start(at)));
    hosts.wait("three voters", || hosts.is_formed(3));
    hosts
}

impl Hosts {
    pub(super) fn write(&self, at: usize, writes: Vec<Write>) -> Result<Committed, CommitError> {
        let node = self.node(at);
        self.run(
            at,
            async move { node.commit(Transaction { writes, ..Transaction::default() }).await },
        )
    }

    pub(super) fn put(&self, at: usize, key: &str) -> Result<Committed, CommitError> {
        self.write(at, vec![put(key, 1, None)])
    }

    pub(super) fn command(&self, at: usize, what: Command) -> io::Result<()> {
        let transport = self.node(at).core.network.transport.clone();
        self.run(at, async move { command(&*transport, &at.to_string(), what).await })
    }

    pub(super) fn timed<T>(&self, work: impl FnOnce() -> T) -> (T, u128) {
        let began = self.simulation.elapsed();
        (work(), (self.simulation.elapsed() - began).as_millis())
    }
}

pub(super) fn put(key: &str, bytes: usize, expires_at: Option<Wall>) -> Write {
    Write::Put { key: key.to_owned().into(), value: vec![7; bytes].into(), expires_at }
}

#[test]
fn a_hand_over_delays_commits_less_than_an_election() {
    let hosts = three_voters();
    let (put, millis) =
        hosts.timed(|| hosts.command(1, Command::HandOver).map(|()| hosts.put(0, "a")));
    assert!(put.unwrap().is_ok() && millis < 100, "{millis} ms");
    assert_ne!(hosts.leader(), Some(0));
    hosts.crash(hosts.leader().unwrap(), Survivors::Nothing);
    let (put, millis) = hosts.timed(|| hosts.put(0, "b"));
    assert!(put.is_ok() && millis < 1_500, "{millis} ms");
}

#[test]
fn without_a_majority_only_local_reads_succeed() {
    let mut hosts = three_voters();
    hosts.put(0, "a").unwrap();
    hosts.simulation.run_for(Duration::from_secs(1));
    (0..3).for_each(|at| hosts.crash(at, Survivors::Everything));
    let node = hosts.start(0);
    assert_eq!(rows(&node).len(), 1);

    let read = hosts.run(0, async move { node.snapshot(Level::Linearizable).await.map(drop) });
    assert!(StoreFault::from(read.unwrap_err()).lacks_majority());
    let (refused, millis) = hosts.timed(|| hosts.put(0, "b"));
    assert!(StoreFault::from(refused.unwrap_err()).lacks_majority() && millis == 0);
    hosts.start(1);
    hosts.wait("a write", || hosts.put(0, "c").is_ok());
    assert_eq!(rows(&hosts.node(0)).len(), 2);
}

#[test]
fn a_second_node_stays_a_learner_and_a_spare_replaces_a_dead_voter() {
    let mut hosts = Hosts::new(1, 4);
    for (at, voters) in [(0, 1), (1, 1), (2, 3), (3, 3)] {
        hosts.start(at);
        hosts.simulation.run_for(Duration::from_secs(10));
        assert!(hosts.is_formed(voters), "with node {at}");
    }
    assert!(hosts.command(1, Command::Promote).unwrap_err().to_string().contains("two learners"));

    let dead = hosts.node(1).core.id;
    hosts.crash(1, Survivors::Nothing);
    hosts.command(2, Command::Remove { node: dead }).unwrap();
    hosts.wait("the spare is a voter", || hosts.is_formed(3));
    hosts.crash(2, Survivors::Nothing);
    hosts.simulation.run_for(Duration::from_secs(1));
    let refused = hosts.command(0, Command::Remove { node: hosts.node(3).core.id });
    assert!(refused.unwrap_err().to_string().contains("no majority"));
}

#[test]
fn a_node_that_asks_another_cluster_stays_with_that_one() {
    let mut hosts = Hosts::new(1, 1);
    let disk = hosts.host(0).disk;
    let world = hosts.host(0).machine.start();
    for cluster in [7, 8] {
        let mut replica = storage(&disk, &*world).unwrap();
        assert!(is_new(&replica).unwrap());
        join(&mut replica, cluster).unwrap();
    }

    let records = storage(&disk, &*world).unwrap().records;
    assert_eq!(Contents::replay(records).unwrap().0.cluster, 8);
    hosts.crash(0, Survivors::Nothing);
    let founded = hosts.start(0).core.network.cluster;
    hosts.put(0, "a").unwrap();
    hosts.crash(0, Survivors::Nothing);
    assert_eq!(hosts.start(0).core.network.cluster, founded);
}

#[test]
fn a_removed_node_says_so_and_stays_out() {
    // The leader applies its own removal, and a stopped follower never hears of it.
    for (at, is_running) in [(0, true), (2, false)] {
        let mut hosts = three_voters();
        let node = hosts.node(at).core.id;
        if !is_running {
            hosts.crash(at, Survivors::Everything);
        }

        hosts.command(1, Command::Remove { node }).unwrap();
        hosts.simulation.run_for(Duration::from_secs(2));
        hosts.crash(at, Survivors::Everything);
        hosts.start(at);
        hosts.simulation.run_for(Duration::from_secs(5));
        assert!(
            hosts
                .put(at, "a")
                .unwrap_err()
                .to_string()
                .contains("was removed from it; stop that node")
        );
        assert_eq!(hosts.node(1).members().len(), 2);
    }
}

#[test]
fn a_node_may_move_to_another_address() {
    let mut hosts = three_voters();
    hosts.crash(2, Survivors::Nothing);
    let disk = hosts.host(2).disk;
    hosts.all()[3].disk = disk;
    hosts.start(3);
    hosts.wait("it is listed there", || hosts.is_formed(3));
    hosts.crash(1, Survivors::Nothing);
    hosts.put(3, "a").unwrap();
}

#[test]
fn an_outdated_copy_of_a_node_stays_out_and_says_why() {
    // The node itself goes on at its address or at another one, and the copy is started at the remaining one.
    for (original, copy) in [(2, 3), (3, 2)] {
        let mut hosts = three_voters();
        hosts.crash(2, Survivors::Everything);
        let disk = hosts.host(2).disk;
        hosts.all()[original].disk = disk.kill();
        hosts.all()[copy].disk = disk.kill();
        hosts.start(original);
        hosts.wait("the node is back", || hosts.is_formed(3));
        hosts.put(original, "a").unwrap();
        hosts.simulation.run_for(Duration::from_secs(2));
        hosts.crash(original, Survivors::Everything);
        hosts.start(copy);
        hosts.simulation.run_for(Duration::from_secs(10));
        let refusal = hosts.put(copy, "b").unwrap_err().to_string();
        assert!(refusal.contains(&format!("it has this node at {original};")), "{refusal}");
    }
}

#[test]
fn a_recovered_cluster_keeps_acknowledged_commits_and_rejects_old_members() {
    let mut hosts = three_voters();
    hosts.crash(2, Survivors::Nothing);
    let last = hosts.put(0, "a").unwrap();
    // The survivor does not know yet that the entry is committed.
    (0..2).for_each(|at| hosts.crash(at, Survivors::Nothing));

    // A new node asks the old cluster in vain.
    hosts.start(3);
    hosts.crash(3, Survivors::Nothing);
    let disk = hosts.host(1).disk;
    let world = hosts.host(1).machine.process();
    assert_eq!(recover(storage(&disk, &*world).unwrap(), "1", &*world).unwrap(), last);
    hosts.cluster = None;
    let survivor = hosts.start(1);
    assert!(hosts.put(1, "b").unwrap().revision > last.revision + (1 << 40));

    (3..5).for_each(|at| drop(hosts.start(at)));
    hosts.wait("three voters again", || hosts.is_formed(3));
    hosts.start(0);
    assert!(hosts.put(0, "c").unwrap_err().to_string().contains("1 belongs to another cluster"));
    assert_eq!((rows(&survivor).len(), rows(&hosts.node(4))), (2, rows(&survivor)));
    assert!(
        Local::open_with_driver(Arc::new(disk.kill()), world, Options::default()).is_err(),
        "not a store on its own"
    );
}

#[test]
fn a_snapshot_replaces_everything_and_wakes_watches() {
    let hosts = three_voters();
    hosts.put(2, "old").unwrap();
    let behind = hosts.node(2);
    let network = hosts.simulation.network();
    let mut watch = behind.watch(KeyRange::prefix("old"));
    network.cut(&hosts.host(0).machine, &hosts.host(2).machine);

    let never = Some(Wall(u64::MAX / 2));
    // Some values are large enough to be stored in separate files.
    let writes = (0..200).map(|n| {
        put(&n.to_string(), if n % 4 == 0 { 40_000 } else { 9 }, never.filter(|_| n % 3 == 0))
    });
    hosts.write(0, writes.chain([Write::Delete { key: "old".into() }]).collect()).unwrap();
    hosts.wait("the log is purged", || {
        hosts.node(0).core.machine.log.state().contents.entries.is_empty()
    });
    network.heal();
    hosts.wait("it has caught up", || rows(&behind) == rows(&hosts.node(0)));
    assert!(watch.changed().now_or_never().is_some());
    Local::verify_on(Arc::new(hosts.host(2).disk.crash(Survivors::Nothing))).unwrap();
}

/// A node that was cut off while it led, and has caught up by the log or by a snapshot, leads again.
fn lead_again(by_snapshot: bool) {
    let hosts = three_voters();
    hosts.put(0, "a").unwrap();
    let named = |at: usize, name: u8| {
        let writes = vec![Write::Add { key: vec![name].into(), delta: 1 }];
        let node = hosts.node(at);
        let id = Some(CommitId([name; 16]));
        async move { node.commit(Transaction { writes, id, ..Transaction::default() }).await }
    };

    let network = hosts.simulation.network();
    for (from, to) in [(0, 1), (0, 2), (1, 0), (2, 0)] {
        network.cut(&hosts.host(from).machine, &hosts.host(to).machine);
    }
    assert!(named(0, 1).now_or_never().is_none(), "decided on, and lost");

    let committed = hosts.run(1, named(1, 2)).unwrap();
    let deposed = hosts.node(0);
    assert!(
        hosts.run(0, async move { deposed.read_index.linearize().await }).is_err(),
        "a stale read"
    );

    hosts.write(1, vec![put("a", if by_snapshot { 100_000 } else { 1 }, None)]).unwrap();
    hosts.simulation.run_for(Duration::from_secs(5));
    network.heal();
    hosts.wait("it has caught up", || rows(&hosts.node(0)) == rows(&hosts.node(1)));
    let leader = hosts.leader().unwrap();
    hosts.crash(3 - leader, Survivors::Nothing);
    hosts.put(0, "a").unwrap();
    hosts.command(leader, Command::HandOver).unwrap();
    assert_eq!(hosts.run(0, named(0, 2)), Ok(committed));
    assert!(hosts.run(0, named(0, 1)).unwrap().revision > committed.revision);
}

#[test]
fn a_deposed_leader_reads_nothing_stale_and_learns_which_commits_happened() {
    for (by_snapshot, bug) in
        [(false, Bug::KeepLostBatch), (true, Bug::LoseIdsInSnapshot), (false, Bug::SkipReadIndex)]
    {
        PLANTED.set(None);
        lead_again(by_snapshot);
        PLANTED.set(Some(bug));
        assert!(catch_unwind(|| lead_again(by_snapshot)).is_err(), "{bug:?} was not found");
    }
}

#[test]
fn more_keys_expire_than_are_kept_in_memory() {
    let mut hosts = Hosts::new(1, 1);
    let node = hosts.start(0);
    let at = |n: u64| Some(node.now().plus(Duration::from_millis(3_000 + n % 7)));
    hosts.write(0, (0..25_000).map(|n| put(&n.to_string(), 0, at(n))).collect()).unwrap();
    hosts.put(0, "stays").unwrap();
    hosts.simulation.run_for(Duration::from_secs(5));
    let view = node.core.machine.view();
    assert!((0..25_000).all(|n: u64| view.expiry(n.to_string().as_bytes()) == Ok(None)));
}

#[test]
fn a_follower_forgets_the_expiry_of_a_cleared_key() {
    let hosts = three_voters();
    let soon = hosts.node(0).now().plus(Duration::from_millis(100));
    hosts.write(1, vec![put("a", 1, Some(soon))]).unwrap();
    hosts.write(1, vec![Write::DeleteRange { range: KeyRange::all() }]).unwrap();
    hosts.simulation.run_for(Duration::from_secs(1));
    hosts.put(1, "b").unwrap();
    assert!(!hosts.node(1).core.machine.is_due(soon));
}

#[test]
fn commits_are_refused_before_a_majority_runs_out_of_room() {
    let hosts = three_voters();
    for (at, capacity, is_full) in [(1, 10 << 20, false), (2, 10 << 20, true), (1, 1 << 30, false)]
    {
        hosts.host(at).disk.set_capacity(capacity);
        hosts.simulation.run_for(Duration::from_secs(3));
        assert_eq!(matches!(hosts.put(0, "a"), Err(CommitError::Full(_))), is_full);
        hosts.write(0, vec![Write::Delete { key: "a".into() }]).unwrap();
    }
}

#[test]
fn deleted_rows_free_their_space_while_small_commits_go_on() {
    let mut hosts = Hosts::new(1, 1);
    hosts.start(0);
    let disk = hosts.host(0).disk;
    hosts.write(0, (0..500).map(|n| put(&format!("row {n}"), 2_000, None)).collect()).unwrap();
    // Let the log pass the large segment of that commit.
    for _ in 0..8 {
        hosts.write(0, vec![put("row", 20_000, None)]).unwrap();
        hosts.simulation.run_for(Duration::from_millis(500));
    }

    let before = disk.used_bytes();
    hosts.write(0, vec![Write::DeleteRange { range: KeyRange::prefix("row") }]).unwrap();
    for _ in 0..8 {
        hosts.put(0, "heartbeat").unwrap();
        hosts.simulation.run_for(Duration::from_secs(5));
    }
    assert!(disk.used_bytes() + 900_000 < before, "{} of {before} bytes", disk.used_bytes());
}

#[test]
fn any_node_continues_a_backup() {
    let hosts = three_voters();
    let folder = tempfile::tempdir().unwrap();
    let backup = folder.path().join("backup");
    for at in 0..3 {
        let last = hosts.put(0, &at.to_string()).unwrap();
        let node = hosts.node(at);
        let target = backup.clone();
        assert_eq!(hosts.run(at, async move { node.checkpoint(&target).await }), Ok(last.revision));
    }

    let world = hosts.host(0).machine.process();
    let data = folder.path().join("data");
    let restored = restore(&backup, &data, Goal::Latest, &*world, &Options::default()).unwrap();
    assert_eq!((restored.commits, restored.last), (2, hosts.node(0).core.machine.last()));
    assert_eq!(outrigger_engine_local::verify(&data).unwrap().rows, 3);
    (0..2).for_each(|at| hosts.crash(at, Survivors::Nothing));
    let alone = hosts.node(2);
    let stale = hosts.run(2, async move { alone.checkpoint(&backup).await });
    assert!(stale.unwrap_err().to_string().contains("other nodes may have more"));
}
