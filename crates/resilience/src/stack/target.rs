//! The target of a call's attempts: a single endpoint, or those of a load balancer.

use crate::{Balancer, Pick, PickConstraints, Tried, Verdict};
use outrigger_kernel::{Mono, World};

/// Where the attempts of a call go. Each picks anew, so that a retry and a hedge go elsewhere.
pub trait Target: Sync {
    /// An endpoint for one attempt, held while the attempt is in flight.
    type Place: Send;

    /// Picks an endpoint, if possible one that is not in `tried`; `None` if there is none at all.
    fn pick(&self, tried: &Tried, now: Mono, world: &dyn World) -> Option<Self::Place>;

    /// The endpoint's id for [`Tried`]. For an endpoint without an id, the latency of an attempt is not reported.
    fn id(endpoint: &Self::Place) -> Option<u64>;

    /// Records the verdict of an attempt.
    fn ended(endpoint: Self::Place, verdict: Verdict, now: Mono);

    /// Records that the attempt was dropped before it ended.
    fn cancelled(endpoint: Self::Place, now: Mono);

    /// Records that the attempt was dropped because its hedge responded first.
    fn overtaken(endpoint: Self::Place, now: Mono) {
        Self::cancelled(endpoint, now);
    }
}

/// One endpoint.
impl Target for () {
    type Place = ();

    fn pick(&self, _tried: &Tried, _now: Mono, _world: &dyn World) -> Option<()> {
        Some(())
    }

    fn id((): &()) -> Option<u64> {
        None
    }

    fn ended((): (), _verdict: Verdict, _now: Mono) {}

    fn cancelled((): (), _now: Mono) {}
}

/// The endpoints of a balancer as the target of a call, which may be sticky.
#[derive(Debug)]
pub struct Balanced<'a, T> {
    /// The endpoints.
    pub balancer: &'a Balancer<T>,
    /// The key of a sticky call, from [`crate::sticky_key`].
    pub key: Option<u64>,
}

impl<T: Send + Sync> Target for Balanced<'_, T> {
    type Place = Pick<T>;

    fn pick(&self, tried: &Tried, now: Mono, world: &dyn World) -> Option<Pick<T>> {
        self.balancer
            .pick(PickConstraints { tried: tried.ids(), key: self.key }, now, world.random())
            .ok()
    }

    fn id(endpoint: &Pick<T>) -> Option<u64> {
        Some(endpoint.id())
    }

    fn ended(endpoint: Pick<T>, verdict: Verdict, now: Mono) {
        let _ = endpoint.record(verdict, now);
    }

    fn cancelled(endpoint: Pick<T>, now: Mono) {
        endpoint.cancelled(now);
    }

    fn overtaken(endpoint: Pick<T>, now: Mono) {
        endpoint.overtaken(now);
    }
}
