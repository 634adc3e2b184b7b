//! Barriers: all parties pass together or none does, and a barrier can be reused.

use super::{Fixture, MINUTE, SECOND, fixture};
use crate::lock::{LockError, Passed};
use outrigger_kernel::World;

impl Fixture {
    async fn arrive(&self, party: &str, parties: u32) -> Result<Passed, LockError> {
        self.locks.arrive("b", party, parties, self.within(10 * SECOND)).await
    }

    async fn arrived(&self) -> Vec<String> {
        self.locks.barrier("b").await.unwrap().arrived
    }
}

#[tokio::test(start_paused = true)]
async fn parties_pass_together_in_each_generation() {
    let f = fixture();
    let mut before = 0;
    for _ in 0..3 {
        let last = async {
            while f.arrived().await.len() < 2 {
                tokio::task::yield_now().await;
            }
            let revision = f.locks.space.engine().status().revision;
            let passed = f.arrive("c", 3).await;
            assert_eq!(f.locks.space.engine().status().revision, revision + 1);
            passed
        };

        let (a, b, c) = tokio::join!(f.arrive("a", 3), f.arrive("b", 3), last);
        let all = [a.unwrap(), b.unwrap(), c.unwrap()];
        assert!(
            all.iter().all(|one| one.generation == all[0].generation && one.generation > before)
        );

        let mut places = all.map(|one| one.place);
        places.sort_unstable();
        assert_eq!(places, [0, 1, 2]);
        assert!(f.arrived().await.is_empty());
        before = all[0].generation;
    }
}

#[tokio::test(start_paused = true)]
async fn a_party_that_leaves_is_not_counted() {
    let f = fixture();
    assert_eq!(f.arrive("a", 2).await, Err(LockError::TimedOut));
    assert!(f.arrived().await.is_empty());
    let deadline = f.within(SECOND / 10);
    let cancelled = outrigger_kernel::within(&*f.world, deadline, f.arrive("b", 2)).await;
    assert!(cancelled.is_err());
    f.world.sleep(SECOND).await;
    assert!(f.arrived().await.is_empty());

    // A party that arrives again after a restart still counts once.
    let again = async {
        f.world.sleep(SECOND).await;
        let first = f.arrive("a", 2);
        let second = async {
            f.world.sleep(SECOND).await;
            assert_eq!(f.arrived().await, ["a"]);
            let other = f.arrive("x", 3).await;
            assert_eq!(other, Err(LockError::Parties(3)));
            f.arrive("b", 2).await
        };
        tokio::join!(first, second)
    };

    let (earlier, (first, second)) = tokio::join!(f.arrive("a", 2), again);
    assert_eq!(earlier, Err(LockError::TimedOut));
    assert_eq!(first.unwrap().generation, second.unwrap().generation);

    for invalid in [0, 1, 1_001] {
        assert_eq!(f.arrive("a", invalid).await, Err(LockError::Parties(invalid)));
    }
}

#[tokio::test(start_paused = true)]
async fn concurrent_arrivals_pass_in_full_generations() {
    let f = fixture();
    let mut arrivals = Vec::new();
    for party in 0..60 {
        let locks = f.locks.clone();
        let deadline = f.within(60 * SECOND);
        let arriving =
            async move { locks.arrive("b", &format!("p{party}"), 20, deadline).await.unwrap() };
        #[expect(clippy::disallowed_methods, reason = "a test's own task")]
        arrivals.push(tokio::spawn(arriving));
    }

    let mut generations = std::collections::BTreeMap::<u64, Vec<u32>>::new();
    for one in arrivals {
        let passed = one.await.unwrap();
        generations.entry(passed.generation).or_default().push(passed.place);
    }
    assert_eq!(generations.len(), 3);
    for places in generations.values_mut() {
        places.sort_unstable();
        assert_eq!(*places, (0..20).collect::<Vec<u32>>());
    }
}

#[tokio::test(start_paused = true)]
async fn a_party_counts_while_it_waits_and_not_once_killed() {
    let f = fixture();
    let arrive = |party: &'static str| {
        let locks = f.locks.clone();
        let deadline = f.within(60 * MINUTE);
        async move { locks.arrive("b", party, 3, deadline).await }
    };
    #[expect(clippy::disallowed_methods, reason = "a test's own task")]
    let waiting = tokio::spawn(arrive("waiting"));
    let mut killed = Box::pin(arrive("killed"));
    while f.arrived().await.len() < 2 {
        tokio::select! {
            biased;
            passed = &mut killed => panic!("{passed:?}"),
            () = tokio::task::yield_now() => {}
        }
    }

    // The party neither renews nor withdraws its arrival.
    std::mem::forget(killed);
    f.world.sleep(30 * MINUTE).await;
    assert_eq!(f.arrived().await, ["waiting"]);
    let (one, other) = tokio::join!(arrive("one"), arrive("other"));
    assert_eq!(waiting.await.unwrap().unwrap().place, 0);
    assert_eq!((one.unwrap().place, other.unwrap().place), (1, 2));
}
