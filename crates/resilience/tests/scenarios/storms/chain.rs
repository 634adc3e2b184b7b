//! Three hops before a leaf that is dead: how many attempts at the leaf does one call of a client cost?
//!
//! Plain retries multiply: three attempts at each of three hops are 27. Here each hop retries within a budget, obeys a
//! callee's "do not retry", and has a breaker.

use super::{
    load::{Tally, offer},
    server::Server,
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World};
use outrigger_resilience::{
    Backoff, CallContext, Class, Idempotency, Matching, Policy, PolicyState, Pushback, Report,
    Retry, Stack,
};
use outrigger_sim::SimWorld;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering::Relaxed},
    },
    time::Duration,
};

const HOPS: usize = 3;

type Leaf = Box<dyn Fn(Arc<SimWorld>) -> BoxFuture<'static, u16> + Send + Sync>;

/// A hop's response: a status and a pushback.
#[derive(Clone, Copy)]
struct Answer {
    status: u16,
    pushback: Pushback,
}

struct Chain {
    world: Arc<SimWorld>,
    policy: Policy,
    states: Vec<PolicyState>,
    leaf: Leaf,
    requests: AtomicU64,
    /// Whether the hops propagate their pushback.
    propagates_pushback: bool,
}

impl Chain {
    fn hop(self: Arc<Self>, depth: usize, deadline: Deadline) -> BoxFuture<'static, (Answer, u32)> {
        Box::pin(async move {
            if depth == HOPS {
                self.requests.fetch_add(1, Relaxed);
                let status = (self.leaf)(self.world.clone()).await;
                return (Answer { status, pushback: Pushback::None }, 0);
            }

            let context = CallContext::until(deadline).idempotent(Idempotency::Method);
            let class = |(answer, _): &(Answer, u32)| Report {
                pushback: answer.pushback,
                ..match answer.status {
                    200 => Class::Success.into(),
                    status => Class::Http(status).into(),
                }
            };

            let stack = Stack::new(&*self.world, &self.policy, &self.states[depth]);
            let called = stack.call(context, &(), class, |attempt, ()| {
                Arc::clone(&self).hop(depth + 1, attempt.deadline)
            });
            let called = called.await;
            let status = called.result.map_or(503, |(answer, _)| answer.status);
            let pushback = if self.propagates_pushback { called.pushback } else { Pushback::None };
            (Answer { status, pushback }, called.attempts)
        })
    }
}

/// Offers `rate` calls a second for 30 s. Returns the attempts at the leaf per client call, and the share of calls that
/// succeeded.
async fn leaf_calls(
    policy: Policy,
    propagates_pushback: bool,
    rate: u64,
    leaf: impl FnOnce(&Arc<SimWorld>) -> Leaf,
) -> (f64, f64) {
    let world = SimWorld::new(5);
    let states = (0..HOPS).map(|_| PolicyState::new(&policy)).collect();
    let leaf = leaf(&world);
    let chain = Chain {
        world: world.clone(),
        policy,
        states,
        leaf,
        requests: 0.into(),
        propagates_pushback,
    };

    let chain = Arc::new(chain);
    let tally = Tally::default();
    let call = |at: Mono| {
        let chain = Arc::clone(&chain);
        let tally = tally.clone();
        let world = world.clone();
        async move {
            let deadline = Deadline::after(&*world, Duration::from_secs(10));
            let (answer, attempts) = chain.hop(0, deadline).await;
            tally.note(at, answer.status == 200, attempts);
        }
    };
    offer(&world, 30, |_| rate, call).await;
    world.sleep(Duration::from_secs(30)).await;
    let all = tally.between(0, 31);
    assert_eq!(u64::from(all.calls), 30 * rate, "every call has ended");

    #[expect(clippy::cast_precision_loss, reason = "small")]
    let requests = chain.requests.load(Relaxed) as f64;
    let attempts = requests / f64::from(all.calls);
    eprintln!(
        "{rate}/s: {attempts:.3} attempts at the leaf a call, {:.4} of the calls good",
        all.goodput()
    );
    (attempts, all.goodput())
}

/// A leaf that responds after 2 ms with a status derived from a random number.
fn quick(answer: fn(u64) -> u16) -> impl FnOnce(&Arc<SimWorld>) -> Leaf {
    move |_| {
        Box::new(move |world| {
            Box::pin(async move {
                world.sleep(Duration::from_millis(2)).await;
                answer(world.random())
            })
        })
    }
}

fn dead() -> impl FnOnce(&Arc<SimWorld>) -> Leaf {
    quick(|_| 500)
}

fn plain() -> Policy {
    let backoff = Backoff::Constant { delay: Duration::from_millis(100) };
    let retry = Retry { backoff, max_retries: Some(2), matching: Matching::default() };
    Policy { retry: Some(retry), ..Policy::default() }
}

#[tokio::test(start_paused = true)]
async fn plain_retries_multiply() {
    let (attempts, _) = leaf_calls(plain(), false, 300, dead()).await;
    assert!((attempts - 27.0).abs() < 0.01, "{attempts}");
}

#[tokio::test(start_paused = true)]
async fn a_dead_leaf_gets_hardly_more_attempts_than_calls() {
    let (attempts, _) = leaf_calls(Policy::recommended(), true, 300, dead()).await;
    assert!(attempts <= 1.1, "{attempts}");
    // The breaker keeps the attempts per call far below one.
    assert!(attempts < 0.5, "{attempts}");
}

#[tokio::test(start_paused = true)]
async fn budget_and_pushback_bound_retries_without_a_breaker() {
    let policy = Policy { breaker: None, bulkhead: None, ..Policy::recommended() };
    let (attempts, _) = leaf_calls(policy.clone(), true, 300, dead()).await;
    assert!(attempts <= 1.1 + 30.0 / 9_000.0, "{attempts}");
    // Hops that do not propagate pushback: only the three budgets limit the retries.
    let (attempts, _) = leaf_calls(policy, false, 300, dead()).await;
    assert!(attempts <= 1.35, "{attempts}");
}

#[tokio::test(start_paused = true)]
async fn a_leaf_that_fails_now_and_then_is_hidden() {
    let one_in_50 = quick(|random| if random.is_multiple_of(50) { 500 } else { 200 });
    let (attempts, goodput) = leaf_calls(Policy::recommended(), true, 300, one_in_50).await;
    assert!(goodput >= 0.999, "{goodput}");
    assert!(attempts <= 1.03, "{attempts}");
}

/// A leaf with an unbounded queue and no deadlines gets 1.5 times its capacity.
#[tokio::test(start_paused = true)]
async fn an_overloaded_leaf_keeps_its_goodput() {
    let workers = 10;
    let takes = Duration::from_millis(20);
    let overloaded = |policy| {
        leaf_calls(policy, true, 750, |world: &Arc<SimWorld>| {
            let server = Server::new(world, workers, takes);
            Box::new(move |_| Box::pin(server.ask()))
        })
    };

    // The capacity is 500 of the 750 calls a second.
    let most = 500.0 / 750.0;
    let (attempts, goodput) = overloaded(Policy::recommended()).await;
    assert!(goodput >= 0.95 * most, "{goodput} of {most}");
    assert!(attempts <= 1.1, "{attempts}");
    let (_, plainly) =
        overloaded(Policy { timeout: Some(Duration::from_secs(1)), ..plain() }).await;
    assert!(plainly < 0.5 * most, "{plainly} of {most}");
}
