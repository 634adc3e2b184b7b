//! The target of a call's attempts: a single endpoint, or those of a load balancer.

use crate::{Ask, Balancer, Pick, Tried, Verdict};
use outrigger_kernel::{Mono, World};

/// Where the attempts of a call go. Each picks anew, so that a retry and a hedge go elsewhere.
pub trait Target: Sync {
    /// An endpoint for one attempt, held while it is under way.
    type Place: Send;

    /// An endpoint, if possible none of those tried; `None` if there is none at all.
    fn pick(&self, tried: &Tried, now: Mono, world: &dyn World) -> Option<Self::Place>;

    /// By what [`Tried`] knows the endpoint. For an endpoint without an id, the latency of an attempt is not reported.
    fn id(endpoint: &Self::Place) -> Option<u64>;

    /// The attempt ended so.
    fn ended(endpoint: Self::Place, verdict: Verdict, now: Mono);

    /// The attempt was dropped before it ended.
    fn cancelled(endpoint: Self::Place, now: Mono);

    /// The attempt was dropped because a copy that was sent later was answered first.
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

/// The endpoints of a balancer, for a call that may belong to one of them.
#[derive(Debug)]
pub struct Balanced<'a, T> {
    /// The endpoints.
    pub balancer: &'a Balancer<T>,
    /// What a sticky call belongs to, as [`crate::sticky_key`] makes it.
    pub key: Option<u64>,
}

impl<T: Send + Sync> Target for Balanced<'_, T> {
    type Place = Pick<T>;

    fn pick(&self, tried: &Tried, now: Mono, world: &dyn World) -> Option<Pick<T>> {
        self.balancer.pick(Ask { tried: tried.ids(), key: self.key }, now, world.random()).ok()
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
