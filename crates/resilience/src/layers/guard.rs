//! The common part of the `tower` layers that admit or refuse a call and observe its outcome.

use super::Denied;
use pin_project_lite::pin_project;
use std::{
    future::Future,
    pin::Pin,
    task::{Context, Poll, ready},
};
use tower_service::Service;

/// Decides about requests `R`, whose answers are `A`.
pub trait Guard<R, A> {
    /// Why a call is not made.
    type Refusal;
    /// What is held while a call is under way.
    type Observer: Observer<A>;

    /// Whether the call may be made.
    ///
    /// # Errors
    /// When it may not.
    fn admit(&self, request: &R) -> Result<Self::Observer, Self::Refusal>;
}

/// What is held while a call is under way. Dropped before the call has ended, it was given up.
pub trait Observer<A> {
    /// The call has ended so.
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
    /// A call that a guard has decided about.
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
            // Polled again after its end, it has nothing more to say.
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
