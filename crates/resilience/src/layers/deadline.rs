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

/// Gives up on what is not answered by the deadline that `context` reads from a request; what is expired already never
/// reaches the service. The timer is made only for a service that does not answer at once.
#[derive(Clone)]
pub struct DeadlineLayer<X> {
    world: Arc<dyn World>,
    context: X,
}

impl<X> DeadlineLayer<X> {
    /// Deadlines as `context` reads them, which is told the time.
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
    /// A call with a deadline; none if that had passed.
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
