//! A deadline around a service.

use super::{With, timeout::Timed};
use crate::CallContext;
use outrigger_kernel::{Elapsed, World};
use pin_project_lite::pin_project;
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
};
use tower_service::Service;

/// Cancels a call at the deadline that `context` reads from its request; an expired request never reaches the service.
/// The timer is created only if the service does not respond at once.
#[derive(Clone)]
pub struct DeadlineLayer<X> {
    world: Arc<dyn World>,
    context: X,
}

impl<X> DeadlineLayer<X> {
    /// A layer that gets deadlines from `context`, which receives the request and the current time.
    pub fn new(world: Arc<dyn World>, context: X) -> Self {
        Self { world, context }
    }
}

layer!(DeadlineLayer<X> in With);

/// A service with a deadline around it.
pub type WithDeadline<S, X> = With<S, DeadlineLayer<X>>;

impl<S, X, R> Service<R> for WithDeadline<S, X>
where
    S: Service<R>,
    S::Error: From<Elapsed>,
    X: Fn(&R, outrigger_kernel::Mono) -> CallContext,
{
    type Response = S::Response;
    type Error = S::Error;
    type Future = DeadlineFuture<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), S::Error>> {
        self.inner.poll_ready(cx)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let DeadlineLayer { world, context } = &self.layer;
        let now = world.mono();
        let deadline = context(&request, now).deadline;
        let in_time = !deadline.expired(now);
        let call = in_time.then(|| self.inner.call(request));
        let call = call.map(|call| Timed::new(call, deadline.0, Arc::clone(world)));
        DeadlineFuture { call }
    }
}

pin_project! {
    /// A call with a deadline. The call is not made if the deadline had already passed.
    pub struct DeadlineFuture<F> {
        #[pin]
        call: Option<Timed<F>>,
    }
}

impl<F, T, E> Future for DeadlineFuture<F>
where
    F: Future<Output = Result<T, E>>,
    E: From<Elapsed>,
{
    type Output = Result<T, E>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let Some(call) = self.project().call.as_pin_mut() else {
            return Poll::Ready(Err(Elapsed.into()));
        };
        Poll::Ready(ready!(call.poll(cx))?)
    }
}

opaque!(DeadlineFuture<F>);
