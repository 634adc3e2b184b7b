//! [`Faults`] as a layer. It belongs innermost, next to the wire, so that all other layers take its faults for the
//! network's.

use super::{Denied, With};
use crate::{Abort, FaultPlan, Faults};
use outrigger_kernel::{BoxFuture, World};
use pin_project_lite::pin_project;
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tower_service::Service;

/// Injects faults into calls. `header` reads a header of a request; `answer` applies the plan's corruption and
/// bandwidth limit to a response, which needs knowledge of the body type.
///
/// A dropped call never completes, so this layer needs a timeout around it.
#[derive(Clone)]
pub struct FaultLayer<H, A> {
    world: Arc<dyn World>,
    faults: Arc<Faults>,
    header: H,
    answer: A,
}

impl<H, A> FaultLayer<H, A> {
    /// A layer over these faults, which may be shared with other layers.
    pub fn new(world: Arc<dyn World>, faults: Arc<Faults>, header: H, answer: A) -> Self {
        Self { world, faults, header, answer }
    }
}

layer!(FaultLayer<H, A> in With);

/// A service with fault injection.
pub type WithFaults<S, H, A> = With<S, FaultLayer<H, A>>;

impl<S, H, A, R> Service<R> for WithFaults<S, H, A>
where
    S: Service<R>,
    S::Future: Send + 'static,
    S::Response: Send + 'static,
    S::Error: Send + 'static,
    H: for<'a> Fn(&'a R, &str) -> Option<&'a str>,
    A: Fn(S::Response, FaultPlan) -> S::Response + Clone + Send + 'static,
{
    type Response = S::Response;
    type Error = Denied<Abort, S::Error>;
    type Future = FaultFuture<S::Future, S::Response, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx).map_err(Denied::Failed)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let FaultLayer { world, faults, header, answer } = &self.layer;
        let now = world.mono();
        let mut plan = FaultPlan::default();
        if faults.on_until(now).is_some() {
            plan = faults.plan(now, world.random(), |name| header(&request, name));
        }
        if plan.is_empty() {
            return FaultFuture { stage: FaultStage::Normal { call: self.inner.call(request) } };
        }
        let world = Arc::clone(world);
        let answer = answer.clone();

        // A dropped or aborted request never reaches the service.
        let is_sent = !plan.drops && plan.abort.is_none();
        let call = is_sent.then(|| self.inner.call(request));
        let future = Box::pin(async move {
            if !plan.delay.is_zero() {
                world.sleep(plan.delay).await;
            }
            match (call, plan.abort) {
                (Some(call), _) => {
                    call.await.map(|response| answer(response, plan)).map_err(Denied::Failed)
                }
                (None, Some(abort)) if !plan.drops => Err(Denied::Refused(abort)),
                _ => std::future::pending().await,
            }
        });
        FaultFuture { stage: FaultStage::Faulted { future } }
    }
}

pin_project! {
    /// A call, with or without an injected fault.
    pub struct FaultFuture<F, T, E> {
        #[pin]
        stage: FaultStage<F, T, E>,
    }
}

pin_project! {
    #[project = StageProjection]
    enum FaultStage<F, T, E> {
        Normal { #[pin] call: F },
        Faulted { future: BoxFuture<'static, Result<T, Denied<Abort, E>>> },
    }
}

impl<F: Future<Output = Result<T, E>>, T, E> Future for FaultFuture<F, T, E> {
    type Output = Result<T, Denied<Abort, E>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.project().stage.project() {
            StageProjection::Normal { call } => call.poll(cx).map_err(Denied::Failed),
            StageProjection::Faulted { future } => future.as_mut().poll(cx),
        }
    }
}

opaque!(FaultFuture<F, T, E>);
