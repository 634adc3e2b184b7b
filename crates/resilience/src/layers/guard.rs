//! The common part of the `tower` layers that admit or refuse a call and observe its outcome.

use super::Denied;
use pin_project_lite::pin_project;
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tower_service::Service;

/// Admits or refuses requests of type `R`, whose results are `A`.
pub trait Guard<R, A> {
    /// Why a call is not made.
    type Refusal;
    /// The value that is held while a call is in flight.
    type Observer: Observer<A>;

    /// Admits a request.
    ///
    /// # Errors
    /// The refusal, if the call may not be made.
    fn admit(&self, request: &R) -> Result<Self::Observer, Self::Refusal>;
}

/// Held while a call is in flight. Dropping it before the call has ended means that the call was cancelled.
pub trait Observer<A> {
    /// Records the call's result.
    fn ended(self, answer: &A);
}

impl<A> Observer<A> for () {
    #[inline]
    fn ended(self, _answer: &A) {}
}

/// A service behind a guard.
#[derive(Clone, Debug)]
pub struct Guarded<S, G> {
    pub(super) inner: S,
    pub(super) layer: G,
}

impl<S, G, R> Service<R> for Guarded<S, G>
where
    S: Service<R>,
    G: Guard<R, Result<S::Response, S::Error>>,
{
    type Response = S::Response;
    type Error = Denied<G::Refusal, S::Error>;
    type Future = GuardedFuture<S::Future, G::Observer, G::Refusal>;

    #[inline]
    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx).map_err(Denied::Failed)
    }

    #[inline]
    fn call(&mut self, request: R) -> Self::Future {
        let admitted = self.layer.admit(&request);
        GuardedFuture::new(admitted, || self.inner.call(request))
    }
}

pin_project! {
    /// A call that a guard has admitted or refused.
    pub struct GuardedFuture<F, P, N> {
        #[pin]
        call: Option<F>,
        observer: Option<P>,
        refusal: Option<N>,
    }
}

impl<F, P, N> GuardedFuture<F, P, N> {
    #[inline]
    pub(super) fn new(admitted: Result<P, N>, call: impl FnOnce() -> F) -> Self {
        match admitted {
            Ok(observer) => Self { call: Some(call()), observer: Some(observer), refusal: None },
            Err(refusal) => Self { call: None, observer: None, refusal: Some(refusal) },
        }
    }
}

impl<F, P, N, T, E> Future for GuardedFuture<F, P, N>
where
    F: Future<Output = Result<T, E>>,
    P: Observer<Result<T, E>>,
{
    type Output = Result<T, Denied<N, E>>;

    #[inline]
    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        let this = self.project();
        let Some(call) = this.call.as_pin_mut() else {
            // The refusal is returned once; later polls stay pending.
            return this
                .refusal
                .take()
                .map_or(Poll::Pending, |why| Poll::Ready(Err(Denied::Refused(why))));
        };

        let answer = ready!(call.poll(cx));
        if let Some(observer) = this.observer.take() {
            observer.ended(&answer);
        }
        Poll::Ready(answer.map_err(Denied::Failed))
    }
}

opaque!(GuardedFuture<F, P, N>);
