//! Several nodes in one thread: a heartbeat reaches its receiver a few milliseconds later, unless it is dropped.

use crate::nodes::{Heartbeat, HeartbeatSettings, Membership, NodeFault, SuspicionChange};
use outrigger_kernel::{Mono, Wall};
use std::time::Duration;

const STEP: u64 = 5;

/// Nodes that send heartbeats every second, each with its own clock offset and faults.
struct Cluster {
    now: u64,
    nodes: Vec<Node>,
}

struct Node {
    membership: Membership,
    ahead: i64,
    check_at: u64,
    stopped: bool,
    mute: bool,
    inbox: Vec<Heartbeat>,
    changes: Vec<SuspicionChange>,
}

impl Cluster {
    fn new(ahead: &[i64]) -> Self {
        let names: Vec<String> = (0..ahead.len()).map(|index| format!("n{index}")).collect();
        let node = |(index, ahead): (usize, &i64)| {
            let mut membership = Membership::new(&names[index], HeartbeatSettings::default());
            let all = names.iter().zip(1..).map(|(name, incarnation)| (&**name, incarnation));
            membership.set_nodes(all, Mono(0));

            let check_at = index as u64 * 130;
            let inbox = Vec::new();
            let changes = Vec::new();
            Node {
                membership,
                ahead: *ahead,
                check_at,
                stopped: false,
                mute: false,
                inbox,
                changes,
            }
        };
        Self { now: 0, nodes: ahead.iter().enumerate().map(node).collect() }
    }

    fn run(&mut self, time: Duration) {
        let end = self.now + u64::try_from(time.as_millis()).unwrap();
        while self.now < end {
            self.now += STEP;
            let mut sent = Vec::new();
            for node in self.nodes.iter_mut().filter(|node| !node.stopped) {
                let mono = Mono(self.now * 1_000_000);
                let wall = Wall((1_000_000 + self.now).saturating_add_signed(node.ahead));
                if self.now >= node.check_at {
                    node.changes.extend(node.membership.check(wall, mono));
                }

                for heartbeat in std::mem::take(&mut node.inbox) {
                    node.changes.extend(node.membership.receive(&heartbeat, wall, mono));
                }
                if self.now >= node.check_at {
                    let outgoing = node.membership.heartbeats(wall);
                    sent.extend(outgoing.into_iter().filter(|_| !node.mute));
                    let pause = node.membership.next_check(mono).as_millis();
                    node.check_at = self.now + u64::try_from(pause).unwrap();
                }
            }

            for (to, heartbeat) in sent {
                let to: usize = to[1..].parse().unwrap();
                let heartbeat = Heartbeat::read(&heartbeat.write()).unwrap();
                let inbox = &mut self.nodes[to].inbox;
                // Like the kernel's buffer for a process that does not read.
                if inbox.len() < 10 {
                    inbox.push(heartbeat);
                }
            }
        }
    }

    fn changes(&mut self, node: usize) -> Vec<(String, bool)> {
        let changes = std::mem::take(&mut self.nodes[node].changes);
        changes.into_iter().map(|change| (change.id, change.suspected)).collect()
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_stopped_node_is_suspected_within_three_seconds_and_comes_back_by_itself() {
    let mut cluster = Cluster::new(&[0, 0, 0]);
    cluster.run(SECOND * 60);
    assert!((0..3).all(|node| cluster.changes(node).is_empty()), "no node was away");
    cluster.nodes[2].stopped = true;
    cluster.run(SECOND * 3);
    assert_eq!(cluster.changes(0), [("n2".to_owned(), true)]);
    assert_eq!(cluster.changes(1), [("n2".to_owned(), true)]);
    cluster.run(SECOND * 30);
    cluster.nodes[2].stopped = false;
    cluster.run(SECOND * 2);
    assert_eq!(cluster.changes(0), [("n2".to_owned(), false)]);
    assert_eq!(cluster.changes(1), [("n2".to_owned(), false)]);

    // The node was paused itself, so it suspects no other.
    assert_eq!(cluster.changes(2), []);
    assert_eq!(cluster.nodes[2].membership.faults(), 1);
    assert_eq!(cluster.nodes[0].membership.faults(), 0);
    cluster.run(SECOND * 10);
    assert_eq!(cluster.nodes[2].membership.fault(), None, "and is well again");
}

#[test]
fn paused_node_detects_the_pause_at_its_first_check() {
    let mut cluster = Cluster::new(&[0, 0]);
    cluster.run(SECOND * 5);
    cluster.nodes[1].stopped = true;
    cluster.run(SECOND * 20);
    cluster.nodes[1].stopped = false;
    cluster.run(Duration::from_millis(STEP));
    let fault = cluster.nodes[1].membership.fault();
    assert!(matches!(fault, Some(NodeFault::Paused(time)) if time > SECOND * 18), "{fault:?}");
}

#[test]
fn node_detects_that_its_heartbeats_are_lost() {
    let mut cluster = Cluster::new(&[0, 0, 0]);
    cluster.run(SECOND * 10);
    cluster.nodes[1].mute = true;
    cluster.run(SECOND * 8);
    let fault = cluster.nodes[1].membership.fault();
    assert!(matches!(fault, Some(NodeFault::Unheard(_))), "{fault:?}");
    assert_eq!(cluster.nodes[0].membership.fault(), None, "others hear that one");
    assert_eq!(cluster.changes(1), [], "it hears the others well");
}

#[test]
fn clocks_that_differ_are_measured_by_all() {
    let mut cluster = Cluster::new(&[0, 2_000, 0, 0]);
    cluster.run(SECOND * 10);
    let nodes = cluster.nodes[0].membership.nodes(Mono(cluster.now * 1_000_000));
    let ahead: Vec<i64> = nodes.iter().map(|one| one.skew.unwrap().ahead_ms).collect();
    assert!((1_990..=2_010).contains(&ahead[0]), "{ahead:?}");
    assert!(ahead[1..].iter().all(|ahead| ahead.abs() <= 10), "{ahead:?}");
    assert!(cluster.nodes[0].membership.skew().unwrap().ahead_ms.abs() <= 10);
    // The node with the wrong clock knows that it is the wrong one.
    assert!(cluster.nodes[1].membership.skew().unwrap().ahead_ms <= -1_990);

    cluster.nodes[0].ahead = -700;
    cluster.run(SECOND);
    assert_eq!(cluster.nodes[0].membership.faults(), 1, "its clock was set, and it knows");
    cluster.run(SECOND * 10);
    assert!((690..=710).contains(&cluster.nodes[0].membership.skew().unwrap().ahead_ms));
}

#[test]
fn heartbeats_of_unknown_nodes_and_old_incarnations_are_ignored() {
    let mut membership = Membership::new("a", HeartbeatSettings::default());
    let heartbeat = |from: &str, incarnation| Heartbeat {
        from: from.to_owned(),
        incarnation,
        ..Heartbeat::default()
    };
    membership.set_nodes([("a", 1), ("b", 5), ("old", 0)], Mono(0));

    let later = Mono(60_000_000_000);
    assert_eq!(
        membership.check(Wall(60_000), later).len(),
        1,
        "one without heartbeats is not judged"
    );

    for stranger in [heartbeat("b", 4), heartbeat("c", 1), heartbeat("old", 0), heartbeat("a", 1)] {
        assert_eq!(membership.receive(&stranger, Wall(60_000), later), None);
    }
    assert!(membership.receive(&heartbeat("b", 5), Wall(60_000), later).is_some());
    assert_eq!(Heartbeat::read(b"not one"), None);
    assert_eq!(Heartbeat::read(&[0; 4096]), None);
    membership.set_nodes([("a", 1)], later);
    assert!(membership.is_alone());
}

#[test]
fn heartbeats_per_node_are_bounded_in_a_large_cluster() {
    let mut cluster = Cluster::new(&[0; 50]);
    assert_eq!(cluster.nodes[0].membership.heartbeats(Wall(1_000_000)).len(), 13);
    cluster.run(SECOND * 60);
    assert!((0..50).all(|node| cluster.changes(node).is_empty()), "no node was away");
    assert!(cluster.nodes.iter().all(|node| node.membership.faults() == 0));
    cluster.nodes[7].stopped = true;
    cluster.run(SECOND * 12);
    assert_eq!(cluster.changes(0), [("n7".to_owned(), true)]);

    // Most nodes leave: the rest exchange heartbeats every second again, and suspect no other meanwhile.
    let left: Vec<String> = (0..5).map(|index| format!("n{index}")).collect();
    for node in &mut cluster.nodes[..5] {
        let all = left.iter().zip(1..).map(|(name, incarnation)| (&**name, incarnation));
        node.membership.set_nodes(all, Mono(cluster.now * 1_000_000));
    }
    cluster.nodes.truncate(5);
    cluster.run(SECOND * 20);
    assert!((0..5).all(|node| cluster.changes(node).iter().all(|(id, _)| id == "n7")));
}
