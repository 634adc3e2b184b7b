//! Tests of the timeout and retry layers in simulated time, alone and compared with a whole policy.

use super::{PolicyLayer, Refusal, RetryLayer, TimeoutLayer};
use crate::{
    Backoff, Budget, BudgetSettings, CallContext, Class, GaveUp, Idempotency, Matching, Policy,
    Restraint, Retry,
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use outrigger_sim::SimWorld;
use parking_lot::Mutex;
use proptest::prelude::*;
use std::{
    sync::Arc,
    task::{Context, Poll},
    time::Duration,
};
use tower_layer::Layer;
use tower_service::Service;

const MS: Duration = Duration::from_millis(1);
const SECOND: Duration = Duration::from_secs(1);

/// A service whose n-th call takes the milliseconds and returns the status of the script's n-th entry; the last entry
/// repeats.
#[derive(Clone)]
struct Scripted {
    world: Arc<SimWorld>,
    script: Vec<(u32, u16)>,
    called: Arc<Mutex<Vec<Mono>>>,
}

impl Scripted {
    fn new(world: &Arc<SimWorld>, script: &[(u32, u16)]) -> Self {
        Self { world: Arc::clone(world), script: script.to_vec(), called: Arc::default() }
    }

    fn calls(&self) -> Vec<Mono> {
        self.called.lock().clone()
    }
}

impl Service<()> for Scripted {
    type Response = u16;
    type Error = u16;
    type Future = BoxFuture<'static, Result<u16, u16>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), u16>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, (): ()) -> Self::Future {
        let mut called = self.called.lock();
        let (ms, status) = self.script[called.len().min(self.script.len() - 1)];
        called.push(self.world.mono());
        let world = Arc::clone(&self.world);
        Box::pin(async move {
            if ms > 0 {
                world.sleep(ms * MS).await;
            }
            if status < 400 { Ok(status) } else { Err(status) }
        })
    }
}

fn class(answer: &Result<u16, u16>) -> Class {
    answer.map_or_else(Class::Http, |_| Class::Success)
}

fn until(idempotency: Idempotency, left: Duration) -> impl Fn(&()) -> CallContext + Clone {
    move |()| CallContext::until(Deadline(Mono(0).plus(left))).idempotent(idempotency)
}

fn retry(delay: Duration, max_retries: u32) -> Retry {
    let backoff = Backoff::Constant { delay };
    Retry { backoff, max_retries: Some(max_retries), matching: Matching::default() }
}

#[tokio::test(start_paused = true)]
async fn a_timeout_counts_from_the_call_and_not_from_its_first_poll() {
    let world = SimWorld::new(1);
    let mut service =
        TimeoutLayer::new(world.clone(), SECOND).layer(Scripted::new(&world, &[(60_000, 200)]));
    let call = service.call(());
    world.sleep(700 * MS).await;
    let late = Refusal::GaveUp(GaveUp::TimedOut { after: SECOND, attempts: 1 });
    assert_eq!(call.await, Err(late));
    assert_eq!(world.mono(), Mono(0).plus(SECOND));

    let mut service = TimeoutLayer::new(world.clone(), SECOND)
        .layer(Scripted::new(&world, &[(999, 200), (0, 500)]));
    assert_eq!(service.call(()).await, Ok(200));
    assert_eq!(service.call(()).await, Err(Refusal::Service(500)), "an error is an answer");
    let mut service = TimeoutLayer::new(world.clone(), Duration::ZERO)
        .layer(Scripted::new(&world, &[(60_000, 200)]));
    assert_eq!(service.call(()).await, Ok(200), "zero is none");
}

#[tokio::test(start_paused = true)]
async fn only_idempotent_calls_are_retried_and_never_past_the_deadline() {
    for (idempotency, left, calls) in [
        (Idempotency::Method, 60 * SECOND, 3),
        (Idempotency::Unknown, 60 * SECOND, 1),
        (Idempotency::Method, SECOND + MS, 2),
    ] {
        let world = SimWorld::new(1);
        let inner = Scripted::new(&world, &[(0, 500)]);
        let context = until(idempotency, left);
        let layer = RetryLayer::new(world.clone(), retry(SECOND, 2), context, class);
        assert_eq!(layer.layer(inner.clone()).call(()).await, Err(500));
        assert_eq!(inner.calls().len(), calls, "{idempotency:?} {left:?}");
        let waited = SECOND * u32::try_from(calls - 1).unwrap();
        assert_eq!(world.mono(), Mono(0).plus(waited), "handed back at once");
    }
}

#[tokio::test(start_paused = true)]
async fn a_budget_is_shared_and_released_by_a_dropped_call() {
    let world = SimWorld::new(1);
    let inner = Scripted::new(&world, &[(0, 500)]);
    let budget = Arc::new(Budget::new(BudgetSettings::default()));
    let context = until(Idempotency::Method, Duration::MAX);
    let layer = RetryLayer::new(world.clone(), retry(10 * MS, 2), context, class);
    let layer = layer.within(Arc::clone(&budget));
    let mut one = layer.layer(inner.clone());
    let mut two = layer.layer(inner.clone());
    for _ in 0..2_000 {
        assert_eq!(one.call(()).await, Err(500));
        assert_eq!(two.call(()).await, Err(500));
        world.sleep(MS).await;
    }
    let extra = inner.calls().len() - 4_000;
    assert!((400..500).contains(&extra), "a tenth more, and what was saved up: {extra}");

    world.sleep(10 * SECOND).await;
    let soon = Deadline::after(&*world, 5 * MS);
    assert!(within(&*world, soon, one.call(())).await.is_err(), "it waits for its retry");
    assert_eq!(format!("{budget:?}"), "Budget(0 of 0 under way are extra)");
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(128))]

    /// For any service, the retry layer retries at the same instants as a whole policy.
    #[test]
    fn the_layer_retries_as_a_policy_does(
        script in proptest::collection::vec((0_u32..300, prop_oneof![Just(200_u16), Just(503), Just(429), Just(404)]), 1..6),
        left_ms in 1_u32..1_500,
        delay_ms in 0_u32..200,
        max_retries in 0_u32..4,
        may_repeat: bool,
        restrained: bool,
    ) {
        let builder = &mut tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_time().start_paused(true).build().unwrap();
        let retry = Retry {
            matching: Matching::parse("429,500-599", "").unwrap(),
            ..retry(delay_ms * MS, max_retries)
        };
        let restraint = restrained.then(Restraint::default);
        let idempotency = if may_repeat { Idempotency::Key } else { Idempotency::Unknown };
        let context = until(idempotency, left_ms * MS);
        let seen = |alone: bool| runtime.block_on(async {
            let world = SimWorld::new(3);
            let inner = Scripted::new(&world, &script);
            let deadline = Deadline(Mono(0).plus(left_ms * MS));
            let context = context.clone();
            let retry = retry.clone();
            let answer = if alone {
                let layer = RetryLayer::new(world.clone(), retry, context, class);
                let mut service = layer.restrained(restraint.clone()).layer(inner.clone());
                within(&*world, deadline, service.call(())).await.ok()
            } else {
                let policy =
                    Policy { retry: Some(retry), restraint: restraint.clone(), ..Policy::default() };
                let context = move |request: &(), _: Mono| context(request);
                let mut service =
                    PolicyLayer::new(world.clone(), policy, context, class).layer(inner.clone());
                match service.call(()).await {
                    Ok(answer) => Some(Ok(answer)),
                    Err(Refusal::Service(error)) => Some(Err(error)),
                    Err(Refusal::GaveUp(_)) => None,
                }
            };
            (answer, inner.calls(), world.mono())
        });
        let alone = seen(true);
        // A pause that the timer rounds up to the deadline races with the timeout around the layer.
        prop_assume!(!alone.1.contains(&Mono(0).plus(left_ms * MS)));
        prop_assert_eq!(alone, seen(false));
    }
}
