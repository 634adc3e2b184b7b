//! A [`Balancer`] as a service: every request goes to one of several services.

use super::{
    Denied,
    guard::{GuardedFuture, Observer},
};
use crate::{Balancer, NoEndpoint, Pick, PickConstraints, Verdict};
use outrigger_kernel::World;
use pin_project_lite::pin_project;
use std::{
    fmt,
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tower_service::Service;

/// A service that balances requests over a set of services. `key` returns a request's sticky key; `verdict` classifies
/// a result for the endpoint, with `None` for no verdict.
///
/// It is always ready: the wait for the picked endpoint's readiness is part of the call, and so counts as latency.
#[derive(Clone)]
pub struct Balance<S, K, V> {
    world: Arc<dyn World>,
    balancer: Balancer<S>,
    key: K,
    verdict: V,
}

impl<S, K, V> Balance<S, K, V> {
    /// A service over this balancer's endpoints, which may change.
    pub fn new(world: Arc<dyn World>, balancer: Balancer<S>, key: K, verdict: V) -> Self {
        Self { world, balancer, key, verdict }
    }
}

impl<S, K, V> fmt::Debug for Balance<S, K, V> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Balance({:?})", self.balancer)
    }
}

impl<S, K, V, R> Service<R> for Balance<S, K, V>
where
    S: Service<R> + Clone,
    K: Fn(&R) -> Option<u64>,
    V: Fn(&Result<S::Response, S::Error>) -> Option<Verdict> + Clone,
{
    type Response = S::Response;
    type Error = Denied<NoEndpoint, S::Error>;
    type Future = BalanceFuture<S, R, S::Future, V>;

    fn poll_ready(&mut self, _cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        Poll::Ready(Ok(()))
    }

    fn call(&mut self, request: R) -> Self::Future {
        let constraints = PickConstraints { tried: &[], key: (self.key)(&request) };
        let pick = self.balancer.pick(constraints, self.world.mono(), self.world.random());
        let service = pick.as_ref().ok().map(|pick| pick.value().clone());
        let observer = pick.map(|pick| BalanceObserver {
            pick: Some(pick),
            world: Arc::clone(&self.world),
            verdict: self.verdict.clone(),
        });
        let stage = ReadyStage::Waiting { service, request: Some(request) };
        GuardedFuture::new(observer, || OnceReady { stage })
    }
}

/// A call to one of several services.
pub type BalanceFuture<S, R, F, V> =
    GuardedFuture<OnceReady<S, R, F>, BalanceObserver<S, V>, NoEndpoint>;

/// A pick that records the call's elapsed time if the call is cancelled.
pub struct BalanceObserver<S, V> {
    pick: Option<Pick<S>>,
    world: Arc<dyn World>,
    verdict: V,
}

impl<S, V: Fn(&A) -> Option<Verdict>, A> Observer<A> for BalanceObserver<S, V> {
    fn ended(mut self, answer: &A) {
        let verdict = (self.verdict)(answer);
        if let Some((pick, verdict)) = self.pick.take().zip(verdict) {
            let _cause = pick.record(verdict, self.world.mono());
        }
    }
}

impl<S, V> Drop for BalanceObserver<S, V> {
    fn drop(&mut self) {
        if let Some(pick) = self.pick.take() {
            pick.cancelled(self.world.mono());
        }
    }
}

pin_project! {
    /// A call to a service that may not be ready yet.
    pub struct OnceReady<S, R, F> {
        #[pin]
        stage: ReadyStage<S, R, F>,
    }
}

pin_project! {
    #[project = StageProjection]
    enum ReadyStage<S, R, F> {
        Waiting { service: Option<S>, request: Option<R> },
        Calling { #[pin] call: F },
    }
}

impl<S: Service<R>, R> Future for OnceReady<S, R, S::Future> {
    type Output = Result<S::Response, S::Error>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut stage = self.project().stage;
        loop {
            let call = match stage.as_mut().project() {
                StageProjection::Calling { call } => return call.poll(cx),
                StageProjection::Waiting { service, request } => {
                    let Some(service) = service else { return Poll::Pending };
                    ready!(service.poll_ready(cx))?;
                    let Some(request) = request.take() else { return Poll::Pending };
                    service.call(request)
                }
            };
            stage.set(ReadyStage::Calling { call });
        }
    }
}
