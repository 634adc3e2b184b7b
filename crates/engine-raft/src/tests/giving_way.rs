//! Leaders that go on sending heartbeats but cannot serve, and followers with bad disks.

use super::{
    faults::rows,
    hosts::Hosts,
    operations::{put, three_voters},
};
use crate::{
    Command, Health, Member, NodeStatus,
    messages::Reply,
    records::{decode, encode},
};
use outrigger_kernel::Wall;
use outrigger_keyspace::{CommitError, StoreFault};
use outrigger_sim::disk::Survivors;
use std::time::Duration;

/// Less than the reserve of a disk.
const NEARLY_FULL: u64 = 10 << 20;

impl Hosts {
    pub(super) fn pass(&self, seconds: u64) {
        self.simulation.run_for(Duration::from_secs(seconds));
    }

    pub(super) fn term(&self) -> u64 {
        self.nodes().iter().map(|node| node.core.metrics().current_term).max().unwrap()
    }

    fn sever(&self, one: usize, other: usize) {
        let one = self.host(one).machine;
        let other = self.host(other).machine;
        self.simulation.network().cut(&one, &other);
        self.simulation.network().cut(&other, &one);
    }

    /// Within 5 s these nodes serve writes and strong reads, and then leadership stays where it is.
    #[track_caller]
    fn assert_served(&self, nodes: &[usize]) {
        self.pass(5);
        let term = self.term();
        for _ in 0..5 {
            for at in nodes {
                let node = self.node(*at);
                assert!(node.can_serve(), "{:?}", node.node_status());
                let (_, millis) = self.timed(|| {
                    self.put(*at, "a").unwrap();
                    self.run(*at, async move { node.read_index.linearize().await }).unwrap();
                });
                assert!(millis < 300, "{millis} ms at node {at}");
            }
            self.pass(1);
        }
        assert_eq!(self.term(), term, "leadership keeps moving");
    }

    #[track_caller]
    fn assert_refuses(&self, at: usize) {
        assert!(!self.node(at).can_serve());
        let (refused, millis) = self.timed(|| self.put(at, "a"));
        assert!(StoreFault::from(refused.unwrap_err()).lacks_majority() && millis == 0);
    }
}

/// Three voters that know their links; the first leads.
fn settled() -> Hosts {
    let hosts = three_voters();
    hosts.pass(3);
    hosts
}

fn five_voters() -> Hosts {
    let mut hosts = three_voters();
    (3..5).for_each(|at| drop(hosts.start(at)));
    hosts.pass(3);
    hosts.command(0, Command::Promote).unwrap();
    hosts.wait("five voters", || hosts.is_formed(5));
    hosts
}

#[test]
fn a_leader_that_accepts_no_connections_gives_way() {
    let hosts = settled();
    hosts.all()[0].closed_to = vec![1, 2];
    let (put, millis) = hosts.timed(|| hosts.put(1, "waits"));
    assert!(put.is_ok() && millis < 4_000, "{put:?} after {millis} ms");
    hosts.assert_served(&[1, 2]);
    hosts.assert_refuses(0);
    let id = hosts.node(0).core.id;
    assert!(hosts.node(1).node_status().health.cannot_reach(id));

    let term = hosts.term();
    hosts.all()[0].closed_to.clear();
    hosts.assert_served(&[0, 1, 2]);
    assert!(hosts.term() == term && !hosts.node(1).node_status().health.cannot_reach(id));
}

#[test]
fn the_third_node_leads_when_one_link_is_broken() {
    let faults: [fn(&Hosts); 3] = [
        |hosts| hosts.all()[0].closed_to = vec![1],
        |hosts| hosts.all()[1].closed_to = vec![0],
        |hosts| hosts.sever(0, 1),
    ];
    for fault in faults {
        let hosts = settled();
        fault(&hosts);
        hosts.assert_served(&[0, 1, 2]);
        assert_eq!(hosts.leader(), Some(2));
    }
}

#[test]
fn the_best_connected_of_five_leads() {
    // The leader keeps its majority, or reaches only one follower.
    for severed in [&[(0, 1), (2, 3)][..], &[(0, 1), (0, 2), (0, 3)]] {
        let hosts = five_voters();
        severed.iter().for_each(|(one, other)| hosts.sever(*one, *other));
        hosts.pass(2);
        hosts.assert_served(&[0, 1, 2, 3, 4]);
        assert_eq!(hosts.leader(), Some(4));
    }
}

#[test]
fn leadership_rests_when_no_node_reaches_all() {
    let hosts = five_voters();
    (0..5).for_each(|at| hosts.sever(at, (at + 2) % 5));
    hosts.assert_served(&[4, 0, 1]);
    hosts.assert_refuses(2);
}

#[test]
fn a_follower_that_only_hears_its_leader_says_so() {
    let hosts = settled();
    hosts.all()[0].closed_to = vec![1];
    hosts.all()[2].closed_to = vec![1];
    hosts.assert_served(&[0, 2]);
    hosts.assert_refuses(1);
}

#[test]
fn flapping_moves_leadership_once_at_most() {
    for (severed, moves) in [(&[(0, 1)][..], 1), (&[(0, 1), (2, 1)], 0)] {
        let hosts = settled();
        let term = hosts.term();
        for millis in [300, 700, 1_100, 1_900, 3_100].repeat(2) {
            severed.iter().for_each(|(one, other)| hosts.sever(*one, *other));
            hosts.simulation.run_for(Duration::from_millis(millis));
            hosts.simulation.network().heal();
            hosts.simulation.run_for(Duration::from_millis(millis));
        }
        assert_eq!(hosts.term(), term + moves);
    }
}

#[test]
fn a_full_leader_gives_way_and_does_not_lead_again() {
    let mut hosts = settled();
    hosts.host(0).disk.set_capacity(NEARLY_FULL);
    hosts.pass(1);
    hosts.put(1, "is not refused").unwrap();
    hosts.assert_served(&[0, 1, 2]);
    assert!((0..3).all(|_| hosts.node(0).node_status().is_full));

    for _ in 0..4 {
        let leader = hosts.leader().unwrap();
        hosts.command(leader, Command::HandOver).unwrap();
        hosts.pass(1);
        assert_eq!(hosts.leader(), Some(3 - leader));
        hosts.crash(3 - leader, Survivors::Nothing);
        hosts.wait("an election", || hosts.leader().is_some());
        assert_eq!(hosts.leader(), Some(leader));
        hosts.start(3 - leader);
        hosts.pass(3);
    }
}

#[test]
fn full_disks_everywhere_still_elect_and_then_refuse_writes() {
    let hosts = settled();
    (0..3).for_each(|at| hosts.host(at).disk.set_capacity(NEARLY_FULL));
    let term = hosts.term();
    hosts.pass(10);
    assert_eq!(hosts.term(), term);
    hosts.crash(0, Survivors::Nothing);
    hosts.pass(4);
    assert!(matches!(hosts.put(1, "a"), Err(CommitError::Full(_))));
}

#[test]
fn a_follower_without_room_keeps_running_and_catches_up_later() {
    let mut hosts = settled();
    // Another program takes every byte that becomes free.
    hosts.host(2).disk.set_capacity(0);
    for is_restarted in [false, true] {
        if is_restarted {
            hosts.crash(2, Survivors::Everything);
            hosts.start(2);
        }
        for n in 0..100 {
            hosts.write(0, vec![put(&n.to_string(), 1_000, None)]).unwrap();
        }
        hosts.assert_served(&[0, 1]);
        hosts.assert_refuses(2);
        assert!(!hosts.node(2).core.stop.is_cancelled());
    }

    hosts.host(2).disk.set_capacity(1 << 40);
    hosts.assert_served(&[0, 1, 2]);
    assert_eq!(rows(&hosts.node(2)).len(), 101);
}

#[test]
fn a_node_whose_disk_hangs_neither_leads_nor_serves() {
    for (hung, others) in [(0, [1, 2]), (2, [0, 1])] {
        let hosts = settled();
        let term = hosts.term();
        hosts.all()[hung].disk_hangs = true;
        hosts.put(1, "a").unwrap();
        hosts.pass(2);
        hosts.assert_served(&others);
        hosts.assert_refuses(hung);
        assert!(hosts.node(hung).node_status().health.stall_ms > Some(10_000));
        hosts.all()[hung].disk_hangs = false;
        hosts.assert_served(&[0, 1, 2]);
        assert_eq!(hosts.term(), term + u64::from(hung == 0));
        assert_eq!(hosts.node(hung).node_status().health.stall_ms, None);
    }
}

#[test]
fn a_follower_that_hears_its_leader_but_lacks_its_data_cannot_serve() {
    let hosts = settled();
    hosts.sever(0, 2);
    hosts.sever(1, 2);
    hosts.write(0, vec![put("a", 100_000, None)]).unwrap();
    hosts.pass(2);
    let node = hosts.node(2);
    let slow_copy = node.server.receiver.try_lock().unwrap();
    hosts.simulation.network().heal();
    hosts.pass(5);
    assert!(node.node_status().leader.is_some() && !node.can_serve());
    drop(slow_copy);
    hosts.assert_served(&[2]);
}

#[test]
fn a_status_extends_that_of_releases_without_health() {
    let released = [5, 1, 1, 2, 1, 2, 3, 3, 4, 5, 6, 7, 8, 1, 1, 2, 1, b'a', 1, 1, b'v'];
    let mut status = NodeStatus {
        cluster: 1,
        node: 2,
        leader: Some(2),
        term: 3,
        last_entry: (3, 4),
        revision: 5,
        time: Wall(6),
        sync_us: 7,
        free_bytes: 8,
        is_full: true,
        members: vec![Member { node: 2, address: "a".to_owned(), is_voter: true }],
        version: "v".to_owned(),
        health: Health::default(),
    };

    let read = |bytes: &[u8]| match decode(bytes).unwrap() {
        Reply::Status { status } => status.unwrap(),
        _ => panic!("another reply"),
    };
    assert_eq!(read(&released), status);

    status.health =
        Health { knows_links: true, missed: vec![(3, 9)], linked: vec![4], stall_ms: Some(900) };
    let bytes = encode(&Reply::Status { status: Some(status.clone()) });
    assert!(bytes.starts_with(&released));
    assert_eq!(read(&bytes), status);
}
