//! When a node is ready, and growth to the wanted number of voters.

use super::{hosts::Hosts, operations::three_voters};
use crate::NotReady;
use outrigger_sim::disk::{SimDisk, Survivors};
use std::time::Duration;

impl Hosts {
    fn readiness_after_a_while(&self, at: usize) -> Result<(), NotReady> {
        self.simulation.run_for(Duration::from_secs(10));
        self.node(at).check_ready()
    }
}

#[test]
fn a_node_is_ready_only_with_links_to_all_running_voters() {
    let mut hosts = three_voters();
    hosts.crash(2, Survivors::Everything);
    hosts.all()[2].closed_to = vec![0, 1];
    hosts.start(2);
    assert_eq!(hosts.readiness_after_a_while(2), Err(NotReady::NoLeader));

    let not_linked = Err(NotReady::NotLinked("1".to_owned()));
    hosts.all()[2].closed_to = vec![1];
    assert_eq!(hosts.readiness_after_a_while(2), not_linked);
    hosts.all()[2].closed_to.clear();
    hosts.all()[1].closed_to = vec![2];
    assert_eq!(hosts.readiness_after_a_while(2), not_linked);

    hosts.crash(1, Survivors::Everything);
    assert_eq!(hosts.readiness_after_a_while(2), Ok(()));
}

#[test]
fn a_node_that_has_lost_its_disk_is_ready_when_the_next_may_stop() {
    let mut hosts = three_voters();
    let written = hosts.put(0, "a").unwrap();
    hosts.crash(2, Survivors::Nothing);
    hosts.all()[2].disk = SimDisk::new(2);
    let node = hosts.start(2);
    hosts.wait("it is ready", || node.check_ready().is_ok());
    assert!(node.node_status().revision >= written.revision);
    hosts.crash(0, Survivors::Nothing);
    hosts.put(1, "b").unwrap();
}

#[test]
fn new_nodes_that_want_five_voters_are_ready_once_they_vote() {
    let mut hosts = three_voters();
    hosts.start(3);
    assert_eq!(hosts.readiness_after_a_while(3), Ok(()));
    hosts.node(3).want_voters(5);
    assert_eq!(hosts.readiness_after_a_while(3), Err(NotReady::VotersMissing));
    hosts.start(4);
    assert_eq!(hosts.readiness_after_a_while(3), Ok(()));
    assert!(hosts.is_formed(5));
}
