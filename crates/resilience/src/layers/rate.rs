//! Rate limits as a `tower` layer: global, per key, or a node's share of a distributed limit.

use super::guard::{Guard, Guarded, GuardedFuture};
use crate::Decision;
use outrigger_kernel::{Mono, World};
use std::sync::Arc;

/// Puts a rate limit in front of a service. `decide` asks the limit, for instance a [`crate::KeyedRateLimiter`] with the
/// caller's name out of the request. A refusal is the [`Decision`], which knows the headers of a 429.
#[derive(Clone)]
pub struct RateLimitLayer<D> {
    world: Arc<dyn World>,
    decide: D,
}

/// A service behind a rate limit.
pub type WithRateLimit<S, D> = Guarded<S, RateLimitLayer<D>>;
/// A call through a rate limit.
pub type RateLimitFuture<F> = GuardedFuture<F, (), Decision>;

impl<D> RateLimitLayer<D> {
    /// A layer that admits requests by `decide`.
    pub fn new(world: Arc<dyn World>, decide: D) -> Self {
        Self { world, decide }
    }
}

layer!(RateLimitLayer<D> in Guarded);

impl<D: Fn(&R, Mono) -> Decision, R, A> Guard<R, A> for RateLimitLayer<D> {
    type Refusal = Decision;
    type Observer = ();

    #[inline]
    fn admit(&self, request: &R) -> Result<(), Decision> {
        let decision = (self.decide)(request, self.world.mono());
        if decision.allowed { Ok(()) } else { Err(decision) }
    }
}
