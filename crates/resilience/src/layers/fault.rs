//! [`Faults`] as a layer. It belongs innermost, next to the wire: everything else has to take it for the network.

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

/// Does to calls what a set of faults says. `header` reads a header of a request; `answer` does to an answer what the plan
/// says of it (damage, pace), which only who knows the body can do.
///
/// A dropped call stays unanswered until it is given up: there has to be a timeout around this.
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

/// A service that has faults.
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
        if plan.is_nothing() {
            return FaultFuture { stage: FaultStage::Spared { call: self.inner.call(request) } };
        }
        let (world, answer) = (Arc::clone(world), answer.clone());
        // What does not leave is not begun.
        let leaves = !plan.drops && plan.abort.is_none();
        let call = leaves.then(|| self.inner.call(request));
        let course = Box::pin(async move {
            if !plan.delay.is_zero() {
                world.sleep(plan.delay).await;
            }
            match (call, plan.abort) {
                (Some(call), _) => {
                    call.await.map(|said| answer(said, plan)).map_err(Denied::Failed)
                }
                (None, Some(abort)) if !plan.drops => Err(Denied::Refused(abort)),
                _ => std::future::pending().await,
            }
        });
        FaultFuture { stage: FaultStage::Struck { course } }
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
    #[project = Course]
    enum FaultStage<F, T, E> {
        Spared { #[pin] call: F },
        Struck { course: BoxFuture<'static, Result<T, Denied<Abort, E>>> },
    }
}

impl<F: Future<Output = Result<T, E>>, T, E> Future for FaultFuture<F, T, E> {
    type Output = Result<T, Denied<Abort, E>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.project().stage.project() {
            Course::Spared { call } => call.poll(cx).map_err(Denied::Failed),
            Course::Struck { course } => course.as_mut().poll(cx),
        }
    }
}

opaque!(FaultFuture<F, T, E>);
