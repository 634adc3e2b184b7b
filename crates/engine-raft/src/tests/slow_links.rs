//! Large commits on slow links.

use super::{
    faults::rows,
    operations::{put, three_voters},
};
use outrigger_kernel::Mono;
use std::time::Duration;

/// Ten megabits a second.
const SLOW: u32 = 1_250_000;
const LARGE: usize = 3_200_000;

#[test]
fn a_large_commit_passes_slow_links_without_an_election() {
    // Made at the leader, and forwarded by a follower.
    for at in [0, 1] {
        let hosts = three_voters();
        hosts.all().iter_mut().for_each(|host| host.uplink = Some((SLOW, Mono(0))));
        let term = hosts.term();
        let (written, millis) = hosts.timed(|| hosts.write(at, vec![put("large", LARGE, None)]));
        assert!(written.is_ok() && millis < 10_000, "{written:?} after {millis} ms");
        hosts.simulation.run_for(Duration::from_secs(5));
        assert!(hosts.nodes().iter().all(|node| rows(node).len() == 1));
        assert_eq!(hosts.term(), term);
    }
}

#[test]
fn a_release_without_pieces_gets_a_large_request_whole() {
    let hosts = three_voters();
    hosts.all().iter_mut().for_each(|host| host.refuses_pieces = true);
    hosts.write(1, vec![put("large", LARGE, None)]).unwrap();
}
