//! Tests of the breaker, bulkhead, rate limit and throttle layers around a scripted service, in simulated time.

use super::{BreakerLayer, BulkheadLayer, Denied, RateLimitLayer, ThrottleLayer};
use crate::{
    Algorithm, Breaker, BreakerSettings, Bulkhead, BulkheadSettings, Concurrency, Decision, Ended,
    KeyedRateLimiter, Open, Outcome, PermitRequest, Phase, Quota, Rank, RefusalReason, Refused,
    Throttle, ThrottleSettings, Throttled,
};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World, within};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::SeqCst},
    },
    task::{Context, Poll},
    time::Duration,
};
use tower_layer::Layer;
use tower_service::Service;

/// A service that takes the duration and returns the status that the request names.
#[derive(Clone)]
struct Backend {
    world: Arc<dyn World>,
    calls: Arc<AtomicU32>,
}

#[derive(Clone, Copy)]
struct Request {
    ms: u64,
    status: u16,
}

const GOOD: Request = Request { ms: 0, status: 200 };

impl Service<Request> for Backend {
    type Response = u16;
    type Error = u16;
    type Future = BoxFuture<'static, Result<u16, u16>>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), u16>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: Request) -> Self::Future {
        self.calls.fetch_add(1, SeqCst);
        let world = self.world.clone();
        Box::pin(async move {
            if request.ms > 0 {
                world.sleep(Duration::from_millis(request.ms)).await;
            }
            if request.status < 400 { Ok(request.status) } else { Err(request.status) }
        })
    }
}

fn backend() -> (Arc<dyn World>, Backend) {
    let world: Arc<dyn World> = outrigger_sim::SimWorld::new(5);
    (world.clone(), Backend { world, calls: Arc::default() })
}

fn outcome(answer: &Result<u16, u16>) -> Option<Outcome> {
    Some(if answer.is_ok() { Outcome::Success } else { Outcome::FAILURE })
}

#[tokio::test(start_paused = true)]
async fn a_breaker_opens_on_failures_and_on_calls_that_an_outer_timeout_cancels() {
    for hangs in [false, true] {
        let (world, backend) = backend();
        let breaker = Breaker::new(BreakerSettings::recommended());
        let layer = BreakerLayer::new(world.clone(), breaker.clone(), outcome);
        let mut service = layer.layer(backend.clone());
        assert_eq!(service.call(GOOD).await, Ok(200));

        let bad = if hangs {
            Request { ms: 60_000, status: 200 }
        } else {
            Request { ms: 0, status: 503 }
        };
        for _ in 0..5 {
            let until = Deadline::after(&*world, Duration::from_secs(2));
            let answer = within(&*world, until, service.call(bad)).await;
            assert_eq!(answer.is_err(), hangs);
        }
        assert_eq!(breaker.status(world.mono()).phase, Phase::Open);

        let before = backend.calls.load(SeqCst);
        let refused = service.call(GOOD).await;
        assert!(matches!(refused, Err(Denied::Refused(Open::Tripped { .. }))), "{refused:?}");
        assert_eq!(backend.calls.load(SeqCst), before, "the service never saw it");
    }
}

#[tokio::test(start_paused = true)]
async fn a_bulkhead_queues_admits_and_refuses() {
    let (world, backend) = backend();
    let settings = BulkheadSettings {
        seats: Concurrency::Fixed(1),
        queue_max: 1,
        ..BulkheadSettings::default()
    };
    let bulkhead = Bulkhead::new(settings);
    let permit_request = |_: &Request| PermitRequest::default();
    let ended = |_: &Result<u16, u16>| Ended::Answered;
    let layer = BulkheadLayer::new(world.clone(), bulkhead.clone(), permit_request, ended);
    let mut service = layer.layer(backend.clone());
    let slow = Request { ms: 20, status: 200 };
    let first = service.call(slow);
    let second = service.call(slow);
    let third = service.call(slow);
    let (first, second, third) = tokio::join!(first, second, third);
    assert_eq!((first, second), (Ok(200), Ok(200)));
    assert!(matches!(third, Err(Denied::Refused(Refused { why: RefusalReason::Full, .. }))));
    assert_eq!(backend.calls.load(SeqCst), 2);

    // A waiter is refused when its wait times out, and a dropped call frees its permit.
    let hanging = service.call(Request { ms: 60_000, status: 200 });
    let waits = service.call(slow).await;
    assert!(matches!(waits, Err(Denied::Refused(Refused { why: RefusalReason::Waited, .. }))));
    drop(hanging);
    let status = bulkhead.status(world.mono());
    assert_eq!((status.seated, status.waiting), (0, 0));
}

#[tokio::test(start_paused = true)]
async fn a_rate_limit_refusal_carries_the_retry_delay() {
    let (world, backend) = backend();
    let quota = Quota::new(1, Duration::from_secs(10));
    let limiter = Arc::new(KeyedRateLimiter::new(Algorithm::Gcra, quota, 1_000, 1));
    let decide = move |request: &Request, now: Mono| -> Decision {
        limiter.decide(&[if request.ms == 0 { "quick" } else { "slow" }], 1, now)
    };
    let mut service = RateLimitLayer::new(world.clone(), decide).layer(backend);
    assert_eq!(service.call(GOOD).await, Ok(200));
    let Err(Denied::Refused(decision)) = service.call(GOOD).await else { panic!("allowed") };
    assert_eq!(decision.retry_after_s(), Some(10));
    assert_eq!(service.call(Request { ms: 1, status: 200 }).await, Ok(200), "another key");
}

#[tokio::test(start_paused = true)]
async fn a_throttle_holds_back_calls_to_an_overloaded_service() {
    let (world, backend) = backend();
    let throttle = Arc::new(Throttle::new(ThrottleSettings::default()));
    let rank = |_: &Request| Rank::default();
    let accepted = |answer: &Result<u16, u16>| Some(*answer != Err(503));
    let layer = ThrottleLayer::new(world.clone(), throttle, rank, accepted);
    let mut service = layer.layer(backend.clone());
    for _ in 0..1_000 {
        assert_ne!(service.call(Request { ms: 0, status: 500 }).await, Ok(200));
    }
    assert_eq!(backend.calls.load(SeqCst), 1_000, "an error is an answer");

    let mut held_back = 0;
    for _ in 0..5_000 {
        let refused = service.call(Request { ms: 0, status: 503 }).await;
        held_back += u32::from(refused == Err(Denied::Refused(Throttled::Overloaded)));
    }
    // The sum of (n - 1000) / (n + 1001) for n from 1000 to 5000.
    assert!((1_700..1_900).contains(&held_back), "{held_back}");
}
