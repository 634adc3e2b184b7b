//! Several nodes in one thread: whatever one sends comes to the others a few milliseconds later, if it comes.

use crate::nodes::{Heartbeat, HeartbeatSettings, Membership, NodeFault, SuspicionChange};
use outrigger_kernel::{Mono, Wall};
use std::time::Duration;

const STEP: u64 = 5;

/// Nodes that are heard every second, each with its clock and its fate.
struct World {
    now: u64,
    nodes: Vec<Node>,
}

struct Node {
    membership: Membership,
    ahead: i64,
    look_at: u64,
    stopped: bool,
    mute: bool,
    inbox: Vec<Heartbeat>,
    changes: Vec<SuspicionChange>,
}

impl World {
    fn new(ahead: &[i64]) -> Self {
        let names: Vec<String> = (0..ahead.len()).map(|index| format!("n{index}")).collect();
        let node = |(index, ahead): (usize, &i64)| {
            let mut membership = Membership::new(&names[index], HeartbeatSettings::default());
            let all = names.iter().zip(1..).map(|(name, incarnation)| (&**name, incarnation));
            membership.follow(all, Mono(0));
            let look_at = index as u64 * 130;
            let (inbox, changes) = (Vec::new(), Vec::new());
            Node { membership, ahead: *ahead, look_at, stopped: false, mute: false, inbox, changes }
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
                if self.now >= node.look_at {
                    node.changes.extend(node.membership.judge(wall, mono));
                }
                for heartbeat in std::mem::take(&mut node.inbox) {
                    node.changes.extend(node.membership.hear(&heartbeat, wall, mono));
                }
                if self.now >= node.look_at {
                    let outgoing = node.membership.heartbeats(wall);
                    sent.extend(outgoing.into_iter().filter(|_| !node.mute));
                    let pause = node.membership.next_look(mono).as_millis();
                    node.look_at = self.now + u64::try_from(pause).unwrap();
                }
            }
            for (to, heartbeat) in sent {
                let to: usize = to[1..].parse().unwrap();
                let heartbeat = Heartbeat::read(&heartbeat.write()).unwrap();
                let inbox = &mut self.nodes[to].inbox;
                // As much as the kernel keeps for a process that does not read.
                if inbox.len() < 10 {
                    inbox.push(heartbeat);
                }
            }
        }
    }

    fn changes(&mut self, node: usize) -> Vec<(String, bool)> {
        let changes = std::mem::take(&mut self.nodes[node].changes);
        changes.into_iter().map(|turn| (turn.id, turn.suspected)).collect()
    }
}

const SECOND: Duration = Duration::from_secs(1);

#[test]
fn a_stopped_node_is_suspected_within_three_seconds_and_comes_back_by_itself() {
    let mut world = World::new(&[0, 0, 0]);
    world.run(SECOND * 60);
    assert!((0..3).all(|node| world.changes(node).is_empty()), "no node was away");
    world.nodes[2].stopped = true;
    world.run(SECOND * 3);
    assert_eq!(world.changes(0), [("n2".to_owned(), true)]);
    assert_eq!(world.changes(1), [("n2".to_owned(), true)]);
    world.run(SECOND * 30);
    world.nodes[2].stopped = false;
    world.run(SECOND * 2);
    assert_eq!(world.changes(0), [("n2".to_owned(), false)]);
    assert_eq!(world.changes(1), [("n2".to_owned(), false)]);
    // It was away itself, so it suspects no other.
    assert_eq!(world.changes(2), []);
    assert_eq!(world.nodes[2].membership.faults(), 1);
    assert_eq!(world.nodes[0].membership.faults(), 0);
    world.run(SECOND * 10);
    assert_eq!(world.nodes[2].membership.fault(), None, "and is well again");
}

#[test]
fn a_node_that_was_away_knows_it_at_its_first_look() {
    let mut world = World::new(&[0, 0]);
    world.run(SECOND * 5);
    world.nodes[1].stopped = true;
    world.run(SECOND * 20);
    world.nodes[1].stopped = false;
    world.run(Duration::from_millis(STEP));
    let fault = world.nodes[1].membership.fault();
    assert!(matches!(fault, Some(NodeFault::Paused(time)) if time > SECOND * 18), "{fault:?}");
}

#[test]
fn a_node_that_is_not_heard_knows_it() {
    let mut world = World::new(&[0, 0, 0]);
    world.run(SECOND * 10);
    world.nodes[1].mute = true;
    world.run(SECOND * 8);
    let fault = world.nodes[1].membership.fault();
    assert!(matches!(fault, Some(NodeFault::Unheard(_))), "{fault:?}");
    assert_eq!(world.nodes[0].membership.fault(), None, "others hear that one");
    assert_eq!(world.changes(1), [], "it hears the others well");
}

#[test]
fn clocks_that_differ_are_measured_by_all() {
    let mut world = World::new(&[0, 2_000, 0, 0]);
    world.run(SECOND * 10);
    let nodes = world.nodes[0].membership.nodes(Mono(world.now * 1_000_000));
    let ahead: Vec<i64> = nodes.iter().map(|one| one.skew.unwrap().ahead_ms).collect();
    assert!((1_990..=2_010).contains(&ahead[0]), "{ahead:?}");
    assert!(ahead[1..].iter().all(|ahead| ahead.abs() <= 10), "{ahead:?}");
    assert!(world.nodes[0].membership.skew().unwrap().ahead_ms.abs() <= 10);
    // And the one that is wrong knows that it is the one.
    assert!(world.nodes[1].membership.skew().unwrap().ahead_ms <= -1_990);

    world.nodes[0].ahead = -700;
    world.run(SECOND);
    assert_eq!(world.nodes[0].membership.faults(), 1, "its clock was set, and it knows");
    world.run(SECOND * 10);
    assert!((690..=710).contains(&world.nodes[0].membership.skew().unwrap().ahead_ms));
}

#[test]
fn heartbeats_of_strangers_and_of_earlier_lives_say_nothing() {
    let mut membership = Membership::new("a", HeartbeatSettings::default());
    let heartbeat = |from: &str, incarnation| Heartbeat {
        from: from.to_owned(),
        incarnation,
        ..Heartbeat::default()
    };
    membership.follow([("a", 1), ("b", 5), ("old", 0)], Mono(0));
    let later = Mono(60_000_000_000);
    assert_eq!(
        membership.judge(Wall(60_000), later).len(),
        1,
        "one without heartbeats is not judged"
    );
    for stranger in [heartbeat("b", 4), heartbeat("c", 1), heartbeat("old", 0), heartbeat("a", 1)] {
        assert_eq!(membership.hear(&stranger, Wall(60_000), later), None);
    }
    assert!(membership.hear(&heartbeat("b", 5), Wall(60_000), later).is_some());
    assert_eq!(Heartbeat::read(b"not one"), None);
    assert_eq!(Heartbeat::read(&[0; 4096]), None);
    membership.follow([("a", 1)], later);
    assert!(membership.is_alone());
}

#[test]
fn many_nodes_cost_each_of_them_no_more_than_a_few() {
    let mut world = World::new(&[0; 50]);
    assert_eq!(world.nodes[0].membership.heartbeats(Wall(1_000_000)).len(), 13);
    world.run(SECOND * 60);
    assert!((0..50).all(|node| world.changes(node).is_empty()), "no node was away");
    assert!(world.nodes.iter().all(|node| node.membership.faults() == 0));
    world.nodes[7].stopped = true;
    world.run(SECOND * 12);
    assert_eq!(world.changes(0), [("n7".to_owned(), true)]);
    // Most leave: the rest hear each other every second again, and suspect no other meanwhile.
    let left: Vec<String> = (0..5).map(|index| format!("n{index}")).collect();
    for node in &mut world.nodes[..5] {
        let all = left.iter().zip(1..).map(|(name, incarnation)| (&**name, incarnation));
        node.membership.follow(all, Mono(world.now * 1_000_000));
    }
    world.nodes.truncate(5);
    world.run(SECOND * 20);
    assert!((0..5).all(|node| world.changes(node).iter().all(|(id, _)| id == "n7")));
}
