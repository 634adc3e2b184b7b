//! [`SingleFlight`] as a layer: concurrent equal requests share one call.

use super::{Denied, With};
use crate::{Joined, Lost, SingleFlight, TooManyWaiters};
use outrigger_kernel::World;
use pin_project_lite::pin_project;
use std::{
    fmt,
    future::Future,
    hash::Hash,
    pin::Pin,
    sync::Arc,
    task::{Context, Poll},
};
use tower_layer::Layer;
use tower_service::Service;

/// Lets requests with equal keys share one call. `key` returns `None` for a request that is not safe to share. The key
/// must include everything that the response depends on, including the caller.
pub struct SingleFlightLayer<K, A, F> {
    flights: SingleFlight<K, A>,
    key: F,
}

/// Why a shared call has no result.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NotShared {
    /// The flight has the maximum number of waiters.
    #[error(transparent)]
    Crowded(#[from] TooManyWaiters),
    /// The call panicked.
    #[error(transparent)]
    Lost(#[from] Lost),
}

impl<K, A, F> SingleFlightLayer<K, A, F>
where
    K: Clone + Eq + Hash + Send + Sync + 'static,
    A: Clone + Send + 'static,
{
    /// A layer over these flights, which may be shared with other layers.
    pub fn new(world: Arc<dyn World>, flights: SingleFlight<K, A>, key: F) -> Self {
        flights.set_clock(world);
        Self { flights, key }
    }
}

impl<K, A, F: Clone> Clone for SingleFlightLayer<K, A, F> {
    fn clone(&self) -> Self {
        Self { flights: self.flights.clone(), key: self.key.clone() }
    }
}

opaque!(SingleFlightLayer<K, A, F>);

impl<S, K, A, F: Clone> Layer<S> for SingleFlightLayer<K, A, F> {
    type Service = WithFlights<S, K, A, F>;

    fn layer(&self, inner: S) -> Self::Service {
        With { inner, layer: self.clone() }
    }
}

/// A service whose concurrent equal requests share one call.
pub type WithFlights<S, K, A, F> = With<S, SingleFlightLayer<K, A, F>>;

impl<S, K, F, R> Service<R> for WithFlights<S, K, Result<S::Response, S::Error>, F>
where
    S: Service<R>,
    S::Future: Send + 'static,
    S::Response: Clone + Send + 'static,
    S::Error: Clone + Send + 'static,
    K: Clone + Eq + Hash + Send + Sync + 'static,
    F: Fn(&R) -> Option<K>,
{
    type Response = S::Response;
    type Error = Denied<NotShared, S::Error>;
    type Future = FlightFuture<S::Future, K, S::Response, S::Error>;

    fn poll_ready(&mut self, cx: &mut Context<'_>) -> Poll<Result<(), Self::Error>> {
        self.inner.poll_ready(cx).map_err(Denied::Failed)
    }

    fn call(&mut self, request: R) -> Self::Future {
        let SingleFlightLayer { flights, key } = &self.layer;
        let mode = match key(&request) {
            None => FlightMode::Alone { call: self.inner.call(request) },
            Some(key) => FlightMode::Shared {
                joined: flights.join_at(key, None, || self.inner.call(request)),
            },
        };
        FlightFuture { mode }
    }
}

pin_project! {
    /// A call, by itself or shared.
    pub struct FlightFuture<F, K, T, E>
    where
        K: Eq,
        K: Hash,
    {
        #[pin]
        mode: FlightMode<F, K, T, E>,
    }
}

pin_project! {
    #[project = ModeProjection]
    enum FlightMode<F, K, T, E>
    where
        K: Eq,
        K: Hash,
    {
        Alone { #[pin] call: F },
        Shared { joined: Result<Joined<K, Result<T, E>>, TooManyWaiters> },
    }
}

impl<F, K, T, E> Future for FlightFuture<F, K, T, E>
where
    F: Future<Output = Result<T, E>>,
    K: Eq + Hash + Send + Sync + 'static,
    T: Clone + Send + 'static,
    E: Clone + Send + 'static,
{
    type Output = Result<T, Denied<NotShared, E>>;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.project().mode.project() {
            ModeProjection::Alone { call } => call.poll(cx).map_err(Denied::Failed),
            ModeProjection::Shared { joined: Err(crowded) } => {
                Poll::Ready(Err(Denied::Refused((*crowded).into())))
            }
            ModeProjection::Shared { joined: Ok(joined) } => {
                Pin::new(joined).poll(cx).map(|ended| match ended {
                    Ok(answer) => answer.map_err(Denied::Failed),
                    Err(lost) => Err(Denied::Refused(lost.into())),
                })
            }
        }
    }
}

impl<F, K: Eq + Hash, T, E> fmt::Debug for FlightFuture<F, K, T, E> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("FlightFuture")
    }
}
