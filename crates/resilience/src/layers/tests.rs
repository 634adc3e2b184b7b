//! The layers of a whole policy and of a deadline around a service.

use super::{DeadlineLayer, PolicyLayer, Refusal};
use crate::{CallContext, Class, GaveUp, Idempotency, Policy, PolicyState};
use outrigger_kernel::{BoxFuture, Deadline, Elapsed, Mono, World};
use outrigger_sim::SimWorld;
use std::{
    sync::{
        Arc,
        atomic::{AtomicU32, Ordering::Relaxed},
    },
    task::{Context, Poll},
    time::Duration,
};
use tower_layer::Layer;
use tower_service::Service;

const SECOND: Duration = Duration::from_secs(1);

/// Returns the requested status after `takes`, but 500 for the first `fails` calls.
#[derive(Clone)]
struct Echo {
    world: Arc<SimWorld>,
    calls: Arc<AtomicU32>,
    fails: u32,
    takes: Duration,
}

#[derive(Debug, PartialEq, Eq)]
struct Late;

impl From<Elapsed> for Late {
    fn from(_: Elapsed) -> Self {
        Self
    }
}

impl Service<u16> for Echo {
    type Response = u16;
    type Error = Late;
    type Future = BoxFuture<'static, Result<u16, Late>>;

    fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), Late>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, status: u16) -> Self::Future {
        let failed = self.calls.fetch_add(1, Relaxed) < self.fails;
        let sleep = self.world.sleep(self.takes);
        Box::pin(async move {
            sleep.await;
            Ok(if failed { 500 } else { status })
        })
    }
}

fn echo(world: &Arc<SimWorld>, fails: u32, takes: Duration) -> Echo {
    Echo { world: world.clone(), calls: Arc::default(), fails, takes }
}

fn class(answer: &Result<u16, Late>) -> Class {
    match answer {
        Ok(200) => Class::Success,
        Ok(status) => Class::Http(*status),
        Err(_) => Class::Failure,
    }
}

fn within(idempotency: Idempotency) -> impl Fn(&u16, Mono) -> CallContext + Clone {
    move |_, now| CallContext::until(Deadline(now.plus(5 * SECOND))).idempotent(idempotency)
}

#[tokio::test(start_paused = true)]
async fn the_policy_layer_retries_only_idempotent_calls() {
    let world = SimWorld::new(1);
    for (idempotency, answer, calls) in
        [(Idempotency::Method, 200, 2), (Idempotency::Unknown, 500, 1)]
    {
        let policy = Policy::recommended();
        let state = PolicyState::new(&policy);
        let layer = PolicyLayer::new(world.clone(), policy, within(idempotency), class);
        let echo = echo(&world, 1, Duration::from_millis(1));
        let counter = echo.calls.clone();
        let mut service = layer.with_state(state).layer(echo);
        assert_eq!(service.call(200).await, Ok(answer));
        assert_eq!(counter.load(Relaxed), calls);
    }
}

#[tokio::test(start_paused = true)]
async fn timeouts_open_the_breaker_that_all_clones_share() {
    let world = SimWorld::new(1);
    let policy = Policy { retry: None, timeout: Some(SECOND), ..Policy::recommended() };
    let layer = PolicyLayer::new(world.clone(), policy, within(Idempotency::Method), class);
    let mut one = layer.layer(echo(&world, 0, 60 * SECOND));
    let mut two = layer.clone().layer(echo(&world, 0, 60 * SECOND));
    let mut ends = Vec::new();
    for _ in 0..10 {
        ends.push(one.call(200).await.unwrap_err());
        ends.push(two.call(200).await.unwrap_err());
    }
    assert_eq!(ends[0], Refusal::GaveUp(GaveUp::TimedOut { after: SECOND, attempts: 1 }));
    // The shared breaker has opened after five failures in a row.
    assert!(matches!(ends[19], Refusal::GaveUp(GaveUp::Open(_))), "{ends:?}");
}

#[tokio::test(start_paused = true)]
async fn an_expired_request_never_reaches_the_service() {
    let world = SimWorld::new(1);
    let until = Mono(0).plus(SECOND);
    let layer =
        DeadlineLayer::new(world.clone(), move |_: &u16, _| CallContext::until(Deadline(until)));
    let echo = echo(&world, 0, Duration::from_millis(700));
    let calls = echo.calls.clone();
    let mut service = layer.layer(echo);
    assert_eq!(service.call(200).await, Ok(200));
    assert_eq!(service.call(200).await, Err(Late));
    assert_eq!(world.mono(), until);
    assert_eq!(service.call(200).await, Err(Late));
    assert_eq!(calls.load(Relaxed), 2, "the third one was not made");
}
