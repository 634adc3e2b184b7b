//! A [`Breaker`] as a layer.
//!
//! A call whose future is dropped half-way was cancelled: if it had taken as long as a slow call does it counts as a slow
//! failure ([`Permit::cancel`]), so an outer timeout does not hide a target that hangs.

use super::guard::{Guard, Guarded, GuardedFuture, Observer};
use crate::{Breaker, Open, Outcome, Permit};
use outrigger_kernel::World;
use std::sync::Arc;

/// Puts a breaker around a service. `outcome` classifies a result; `None` releases the permit without an outcome.
#[derive(Clone)]
pub struct BreakerLayer<C> {
    world: Arc<dyn World>,
    breaker: Breaker,
    outcome: C,
}

/// A service behind a breaker.
pub type WithBreaker<S, C> = Guarded<S, BreakerLayer<C>>;
/// A call through a breaker.
pub type BreakerFuture<F, C> = GuardedFuture<F, BreakerObserver<C>, Open>;

impl<C> BreakerLayer<C> {
    /// A layer over this breaker, which may be shared with other layers.
    pub fn new(world: Arc<dyn World>, breaker: Breaker, outcome: C) -> Self {
        Self { world, breaker, outcome }
    }
}

layer!(BreakerLayer<C> in Guarded);

impl<C, R, A> Guard<R, A> for BreakerLayer<C>
where
    C: Fn(&A) -> Option<Outcome> + Clone,
{
    type Refusal = Open;
    type Observer = BreakerObserver<C>;

    #[inline]
    fn admit(&self, _request: &R) -> Result<BreakerObserver<C>, Open> {
        let permit = Some(self.breaker.admit(self.world.mono())?);
        Ok(BreakerObserver {
            permit,
            world: Arc::clone(&self.world),
            outcome: self.outcome.clone(),
        })
    }
}

/// A permit that is recorded as cancelled when it is dropped.
pub struct BreakerObserver<C> {
    permit: Option<Permit>,
    world: Arc<dyn World>,
    outcome: C,
}

impl<C: Fn(&A) -> Option<Outcome>, A> Observer<A> for BreakerObserver<C> {
    #[inline]
    fn ended(mut self, answer: &A) {
        let outcome = (self.outcome)(answer);
        if let Some((permit, outcome)) = self.permit.take().zip(outcome) {
            permit.report(outcome, self.world.mono());
        }
    }
}

impl<C> Drop for BreakerObserver<C> {
    fn drop(&mut self) {
        if let Some(permit) = self.permit.take() {
            permit.cancel(self.world.mono());
        }
    }
}
