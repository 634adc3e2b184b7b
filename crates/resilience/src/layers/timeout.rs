//! A timeout around a service, as a layer of its own.
//!
//! Time counts from the call, whenever its future is polled first, so the clock is read once; the timer is made only for a
//! service that does not answer at the first poll. Nothing is allocated before that.

use super::{Refusal, With};
use crate::{GaveUp, timer::Timer};
use outrigger_kernel::{Elapsed, Mono, World};
use pin_project_lite::pin_project;
use std::{
    future::Future,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll, ready},
    time::Duration,
};
use tower_service::Service;

/// Cancels a call that does not complete in time, by dropping its future.
///
/// ```
/// use outrigger_kernel::World;
/// use outrigger_resilience::{GaveUp, layers::{Refusal, TimeoutLayer}};
/// use std::{sync::Arc, task::{Context, Poll}, time::Duration};
/// # use tower_layer::Layer;
/// # use tower_service::Service;
///
/// # struct Hangs;
/// # impl Service<u32> for Hangs {
/// #     type Response = u16;
/// #     type Error = std::io::Error;
/// #     type Future = std::future::Pending<Result<u16, std::io::Error>>;
/// #     fn poll_ready(&mut self, _: &mut Context<'_>) -> Poll<Result<(), std::io::Error>> { Poll::Ready(Ok(())) }
/// #     fn call(&mut self, _: u32) -> Self::Future { std::future::pending() }
/// # }
/// # let runtime = tokio::runtime::Builder::new_current_thread().enable_time().start_paused(true).build()?;
/// # runtime.block_on(async {
/// let world: Arc<dyn World> = outrigger_sim::SimWorld::new(7);
/// let after = Duration::from_secs(1);
/// let mut orders = TimeoutLayer::new(world, after).layer(Hangs);
/// let gave_up = orders.call(17).await;
/// assert!(matches!(gave_up, Err(Refusal::GaveUp(GaveUp::TimedOut { .. }))));
/// # });
/// # Ok::<(), std::io::Error>(())
/// ```
#[derive(Clone)]
pub struct TimeoutLayer {
    world: Arc<dyn World>,
    after: Duration,
}

impl TimeoutLayer {
    /// A timeout `after` the call. Zero counts as none, as it does in a [`crate::Policy`].
    pub fn new(world: Arc<dyn World>, after: Duration) -> Self {
        Self { world, after: if after.is_zero() { Duration::MAX } else { after } }
    }
}

layer!(TimeoutLayer<> in With);

/// A service with a timeout around it.
pub type WithTimeout<S> = With<S, TimeoutLayer>;

impl<S: Service<R>, R> Service<R> for WithTimeout<S> {
    type Response = S::Response;
    type Error = Refusal<S::Error>;
    type Future = TimeoutFuture<S::Future>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx).map_err(Refusal::Service)
    }

    #[inline]
    fn call(&mut self, request: R) -> Self::Future {
        let TimeoutLayer { world, after } = &self.layer;
        let until = world.mono().plus(*after);
        let call = Timed::new(self.inner.call(request), until, Arc::clone(world));
        TimeoutFuture { call, after: *after }
    }
}

pin_project! {
    /// A call with a timeout.
    pub struct TimeoutFuture<F> {
        #[pin]
        call: Timed<F>,
        after: Duration,
    }
}

impl<F, T, E> Future for TimeoutFuture<F>
where
    F: Future<Output = Result<T, E>>,
{
    type Output = Result<T, Refusal<E>>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        Poll::Ready(match ready!(this.call.poll(cx)) {
            Ok(answer) => answer.map_err(Refusal::Service),
            Err(Elapsed) => {
                Err(Refusal::GaveUp(GaveUp::TimedOut { after: *this.after, attempts: 1 }))
            }
        })
    }
}

opaque!(TimeoutFuture<F>);

pin_project! {
    /// A future with a deadline. Unlike `within`, it owns its world and timer.
    pub(super) struct Timed<F> {
        #[pin]
        work: F,
        until: Mono,
        world: Arc<dyn World>,
        timer: Timer,
    }
}

impl<F> Timed<F> {
    #[inline]
    pub(super) fn new(work: F, until: Mono, world: Arc<dyn World>) -> Self {
        Self { work, until, world, timer: Timer::default() }
    }
}

impl<F: Future> Future for Timed<F> {
    type Output = Result<F::Output, Elapsed>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        if let Poll::Ready(output) = this.work.poll(cx) {
            return Poll::Ready(Ok(output));
        }
        this.timer.poll(&**this.world, *this.until, cx).map(|()| Err(Elapsed))
    }
}
