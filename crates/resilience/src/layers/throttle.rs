//! A [`Throttle`] (client-side adaptive throttling) as a layer: calls that would be refused are not sent.

use super::guard::{Guard, Guarded, GuardedFuture, Observer};
use crate::{Rank, Throttle, Throttled};
use outrigger_kernel::World;
use std::sync::Arc;

/// Puts a throttle in front of a service. `rank` returns a request's rank; `accepted` classifies a result:
/// `Some(false)` for a refusal for overload, `Some(true)` for any other response, `None` to leave it uncounted.
#[derive(Clone)]
pub struct ThrottleLayer<A, C> {
    world: Arc<dyn World>,
    throttle: Arc<Throttle>,
    rank: A,
    accepted: C,
}

/// A service behind a throttle.
pub type WithThrottle<S, A, C> = Guarded<S, ThrottleLayer<A, C>>;
/// A call through a throttle.
pub type ThrottleFuture<F, C> = GuardedFuture<F, ThrottleObserver<C>, Throttled>;

impl<A, C> ThrottleLayer<A, C> {
    /// A layer over this throttle, which may be shared with other layers.
    pub fn new(world: Arc<dyn World>, throttle: Arc<Throttle>, rank: A, accepted: C) -> Self {
        Self { world, throttle, rank, accepted }
    }
}

layer!(ThrottleLayer<A, C> in Guarded);

impl<A, C, R, T> Guard<R, T> for ThrottleLayer<A, C>
where
    A: Fn(&R) -> Rank,
    C: Fn(&T) -> Option<bool> + Clone,
{
    type Refusal = Throttled;
    type Observer = ThrottleObserver<C>;

    fn admit(&self, request: &R) -> Result<ThrottleObserver<C>, Throttled> {
        let Self { world, throttle, rank, accepted } = self;
        let rank = rank(request);
        throttle.admit(rank, world.random(), world.mono())?;
        let world = Arc::clone(world);
        let throttle = Arc::clone(throttle);
        Ok(ThrottleObserver { world, throttle, rank, accepted: accepted.clone() })
    }
}

/// A call that was sent.
pub struct ThrottleObserver<C> {
    world: Arc<dyn World>,
    throttle: Arc<Throttle>,
    rank: Rank,
    accepted: C,
}

impl<C: Fn(&T) -> Option<bool>, T> Observer<T> for ThrottleObserver<C> {
    fn ended(self, answer: &T) {
        if let Some(accepted) = (self.accepted)(answer) {
            self.throttle.ended(self.rank, accepted, self.world.mono());
        }
    }
}
