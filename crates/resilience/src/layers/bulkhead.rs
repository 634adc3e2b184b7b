//! A [`Bulkhead`] as a layer: fixed or adaptive permits, a bounded queue, shedding by rank, whatever it was made with.

use super::{Denied, With};
use crate::{Bulkhead, BulkheadPermit, Ended, Entry, PermitRequest, Refused, Waiter, timer::Timer};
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

/// Puts a bulkhead around a service. `permit_request` returns a request's rank and deadline; `ended` classifies a result for
/// an adaptive bulkhead.
#[derive(Clone)]
pub struct BulkheadLayer<A, C> {
    world: Arc<dyn World>,
    bulkhead: Bulkhead,
    permit_request: A,
    ended: C,
}

impl<A, C> BulkheadLayer<A, C> {
    /// A layer over this bulkhead, which may be shared with other layers.
    pub fn new(world: Arc<dyn World>, bulkhead: Bulkhead, permit_request: A, ended: C) -> Self {
        Self { world, bulkhead, permit_request, ended }
    }
}

layer!(BulkheadLayer<A, C> in With);

/// A service behind a bulkhead.
pub type WithBulkhead<S, A, C> = With<S, BulkheadLayer<A, C>>;

impl<S, A, C, Request> Service<Request> for WithBulkhead<S, A, C>
where
    S: Service<Request> + Clone,
    A: Fn(&Request) -> PermitRequest,
    C: Fn(&Result<S::Response, S::Error>) -> Ended + Clone,
{
    type Response = S::Response;
    type Error = Denied<Refused, S::Error>;
    type Future = BulkheadFuture<S, Request, C>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx).map_err(Denied::Failed)
    }

    fn call(&mut self, request: Request) -> Self::Future {
        let BulkheadLayer { world, bulkhead, permit_request, ended } = &self.layer;
        let world = world.clone();
        let ended = ended.clone();
        let stage = match bulkhead.enter(&permit_request(&request), world.mono()) {
            Ok(Entry::Seated(permit)) => {
                BulkheadStage::Running { call: self.inner.call(request), permit: Some(permit) }
            }
            Ok(Entry::Queued(waiter)) => {
                let timer = Timer::default();
                // The future takes the ready service; the clone that stays here is polled for readiness again.
                let clone = self.inner.clone();
                let service = std::mem::replace(&mut self.inner, clone);
                BulkheadStage::Waiting { waiter, timer, service, request: Some(request) }
            }
            Err(refused) => BulkheadStage::Refused { refused },
        };
        BulkheadFuture { stage, world, ended }
    }
}

pin_project! {
    #[project = StageProjection]
    enum BulkheadStage<S, Request> where S: Service<Request> {
        Waiting { waiter: Waiter, timer: Timer, service: S, request: Option<Request> },
        Running { #[pin] call: S::Future, permit: Option<BulkheadPermit> },
        Refused { refused: Refused },
    }
}

pin_project! {
    /// A call through a bulkhead.
    pub struct BulkheadFuture<S, Request, C> where S: Service<Request> {
        #[pin]
        stage: BulkheadStage<S, Request>,
        world: Arc<dyn World>,
        ended: C,
    }
}

impl<S, Request, C> Future for BulkheadFuture<S, Request, C>
where
    S: Service<Request>,
    C: Fn(&Result<S::Response, S::Error>) -> Ended,
{
    type Output = Result<S::Response, Denied<Refused, S::Error>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let mut this = self.project();
        loop {
            let next = match this.stage.as_mut().project() {
                StageProjection::Refused { refused } => {
                    return Poll::Ready(Err(Denied::Refused(*refused)));
                }
                StageProjection::Running { call, permit } => {
                    let answer = ready!(call.poll(cx));
                    if let Some(permit) = permit.take() {
                        permit.finish((this.ended)(&answer), this.world.mono());
                    }
                    return Poll::Ready(answer.map_err(Denied::Failed));
                }
                StageProjection::Waiting { waiter, timer, service, request } => {
                    let acquired = ready!(waiter.poll_in_time(timer, &**this.world, cx));
                    match (acquired, request.take()) {
                        (Ok(permit), Some(request)) => BulkheadStage::Running {
                            call: service.call(request),
                            permit: Some(permit),
                        },
                        (Err(refused), _) => BulkheadStage::Refused { refused },
                        // Unreachable: the request is taken only once, when the call begins.
                        (Ok(_), None) => return Poll::Pending,
                    }
                }
            };
            this.stage.set(next);
        }
    }
}

impl<S: Service<Request>, Request, C> fmt::Debug for BulkheadFuture<S, Request, C> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("BulkheadFuture")
    }
}
