//! Everything gets twice as slow at 80 % load. Hedging must not turn that into an outage.
//!
//! A fixed delay that was right before is too short now for half of the calls; each of them gets a copy, and the copies
//! are more than there is room for. With the percentile as the delay and a budget, hedging adds 5 % and no more.

use super::{
    load::{Second, Tally, offer},
    server::Server,
};
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_resilience::{
    BalanceSettings, Balanced, Balancer, CallContext, Class, Endpoint, HedgeSettings, Idempotency,
    Percentiles, Policy, PolicyState, Stack,
};
use outrigger_sim::SimWorld;
use std::{
    sync::{Arc, atomic::Ordering::Relaxed},
    time::Duration,
};

const WORKERS: usize = 4;
const MS: Duration = Duration::from_millis(1);

/// The seconds at which the slowdown begins and the run ends.
const SLOWER: u64 = 10;
const ENDS: u64 = 25;

/// Replicas of four workers at 20 ms, of which `slowed` slow down to `to`.
struct Fleet {
    replicas: usize,
    calls_per_second: u64,
    slowed: usize,
    to: Duration,
}

/// A capacity of 2000 calls a second, 1000 after the slowdown, at a load of 800.
const ALL_SLOWER: Fleet =
    Fleet { replicas: 10, calls_per_second: 800, slowed: 10, to: Duration::from_millis(40) };

/// One replica in five gets ten times as slow, at half the fleet's capacity.
const ONE_SLOW: Fleet =
    Fleet { replicas: 5, calls_per_second: 500, slowed: 1, to: Duration::from_millis(200) };

struct Outcome {
    /// Requests at the servers for each call.
    requests: f64,
    healthy: Second,
    slower: Second,
    /// The 99th percentile of latency from the scheduled start, before and after the slowdown.
    p99: [Duration; 2],
}

async fn run(policy: Policy, idempotency: Idempotency, fleet: Fleet) -> Outcome {
    let world = SimWorld::new(3);
    let servers: Vec<_> =
        (0..fleet.replicas).map(|_| Server::new(&world, WORKERS, 20 * MS)).collect();
    let balancer = Balancer::new(BalanceSettings::default());
    let named = servers.iter().enumerate();
    balancer.update(
        named.map(|(name, server)| Endpoint::new(name.to_string(), server.clone())),
        world.mono(),
    );

    let state = PolicyState::new(&policy);
    let policy = Arc::new(policy);
    let tally = Tally::default();
    let long = || Percentiles::new(Duration::from_secs(100), 2);
    let took = Arc::new([long(), long()]);
    let slower_from = Duration::from_secs(SLOWER);
    let call = |at: Mono| {
        let world = world.clone();
        let tally = tally.clone();
        let balancer = balancer.clone();
        let policy = policy.clone();
        let state = state.clone();
        let took = took.clone();
        async move {
            let deadline = Deadline(at.plus(500 * MS));
            let context = CallContext::until(deadline).idempotent(idempotency);
            let stack = Stack::new(&*world, &policy, &state);
            let target = Balanced { balancer: &balancer, key: None };
            let class = |_: &u16| Class::Success;
            let called = stack.call(context, &target, class, |_, place| place.value().ask()).await;
            tally.note(at, called.result == Ok(200), called.attempts);

            let since = at.since(Mono(0));
            // Allow two seconds to adapt.
            if since < slower_from || since > slower_from + Duration::from_secs(2) {
                let now = world.mono();
                took[usize::from(since > slower_from)].record(now.since(at), now);
            }
        }
    };

    let slowing = async {
        world.sleep(slower_from).await;
        for server in &servers[..fleet.slowed] {
            server.serves_in(fleet.to);
        }
    };
    tokio::join!(offer(&world, ENDS, |_| fleet.calls_per_second, call), slowing);
    world.sleep(Duration::from_secs(2)).await;

    let all = tally.between(0, 30);
    let requests: u64 = servers.iter().map(|server| server.requests.load(Relaxed)).sum();
    #[expect(clippy::cast_precision_loss, reason = "small")]
    let requests = requests as f64 / f64::from(all.calls);
    let slower = usize::try_from(SLOWER).unwrap();
    let ends = usize::try_from(ENDS).unwrap();
    let p99 = [0, 1].map(|at: usize| took[at].percentile(0.99, world.mono()).unwrap());
    let healthy = tally.between(1, slower);
    let slower = tally.between(slower + 2, ends);
    eprintln!(
        "{requests:.4} requests a call; good {:.4}, then {:.4}; p99 {p99:?}",
        healthy.goodput(),
        slower.goodput(),
    );
    Outcome { requests, healthy, slower, p99 }
}

fn hedging() -> Policy {
    Policy { hedge: Some(HedgeSettings::default()), ..Policy::default() }
}

#[tokio::test(start_paused = true)]
async fn hedges_add_a_twentieth_and_lose_nothing() {
    let without = run(Policy::default(), Idempotency::Method, ALL_SLOWER).await;
    let with = run(hedging(), Idempotency::Method, ALL_SLOWER).await;
    assert!(with.requests <= 1.055, "{}", with.requests);
    assert!(with.requests > 1.01, "there are hedges: {}", with.requests);
    let with = with.slower.goodput();
    let without = without.slower.goodput();
    assert!(with >= without - 0.005, "{with} where it was {without}");
}

#[tokio::test(start_paused = true)]
async fn a_fixed_delay_with_next_to_no_budget_is_an_outage() {
    let fixed =
        HedgeSettings { fixed_delay: Some(30 * MS), max_extra: 0.5, ..HedgeSettings::default() };
    let policy = Policy { hedge: Some(fixed), ..Policy::default() };
    let outcome = run(policy, Idempotency::Method, ALL_SLOWER).await;
    assert!(outcome.healthy.goodput() > 0.99, "fine before: {}", outcome.healthy.goodput());
    assert!(outcome.slower.goodput() < 0.5, "{}", outcome.slower.goodput());
}

#[tokio::test(start_paused = true)]
async fn non_idempotent_calls_are_not_hedged() {
    let outcome = run(hedging(), Idempotency::Unknown, ALL_SLOWER).await;
    assert!((outcome.requests - 1.0).abs() < f64::EPSILON, "{}", outcome.requests);
}

#[tokio::test(start_paused = true)]
async fn one_slow_replica_is_hidden_for_a_twentieth_more_load() {
    let outcome = run(hedging(), Idempotency::Method, ONE_SLOW).await;
    assert!(outcome.requests <= 1.055, "{}", outcome.requests);
    assert!(outcome.slower.goodput() > 0.999, "{}", outcome.slower.goodput());
    let [healthy, slower] = outcome.p99;
    assert!(slower.as_secs_f64() <= 1.5 * healthy.as_secs_f64(), "{healthy:?} -> {slower:?}");
}
