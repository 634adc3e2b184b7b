//! Client-side load balancer: picks which of several equal endpoints gets the next attempt.
//!
//! ```text
//!   names, weights, zones --update--> set --pick--> Pick --record--> latency, failures, ejection
//!                                       ^                                            |
//!                                       +--------------------------------------------+
//! ```
//!
//! A [`Balancer`] holds a set of endpoints that may change; the statistics of endpoints that stay are kept. A pick is a
//! guard: while it lives it counts as one call in flight, [`Pick::record`] records the call's outcome, and dropping it
//! ends the call without an outcome.
//!
//! | strategy | picks | use |
//! |---|---|---|
//! | [`Strategy::PeakEwma`] | of two drawn at random the one with the lower cost | the default |
//! | [`Strategy::LeastLoaded`] | the one with the fewest calls in flight, looking at all | small fleets, calls of equal length |
//! | [`Strategy::RoundRobin`] | each in turn, by weight | when nothing is known of latency |
//! | [`Strategy::Random`] | any, by weight | many callers that would otherwise move in step |
//! | [`Strategy::Sticky`] | the one the call's key belongs to, unless that one is full | caches and sessions at the callee |
//!
//! **Cost** of an endpoint is `(latency + penalty * failing^2) * (in flight + 1) / weight`. *latency* jumps up to any
//! higher sample and decays towards lower samples with a time constant of `decay` (5 s); without samples it decays
//! towards zero, so that a once slow endpoint is tried again. *failing* is the share of recent failures: one failure in
//! a hundred hardly counts, one in two outweighs any latency, so that an endpoint that fails fast does not attract all
//! traffic. An endpoint without a sample counts as equally fast as the one it is compared with.
//!
//! **Skipped endpoints**, while there is an alternative: endpoints that the same call has tried, and ejected ones
//! (`outlier.rs`). When less than `panic_share` (a half) of the usable weight would be left, ejections are ignored,
//! because then the endpoints are not at fault. An endpoint that the caller's predicate rejects is never picked.
//!
//! **Slow start**: a new endpoint, and one back from ejection, is drawn with a probability that grows from a tenth to
//! one over `slow_start` (15 s). The first set of a balancer starts at full weight, and sticky keys go where they belong.
//!
//! **Zones**: with a [`Locality`], endpoints of the own zone come first. A share spills over when less than `1 / 1.4` of
//! the zone's weight is usable, and a single call does when the zone's candidate costs more than `cross_zone_cost` times
//! one outside.
//!
//! The invariant: a pick changes nothing but counters, allocates nothing and never blocks.
//!
//! Sources: two choices, Mitzenmacher 2001; peak EWMA, Finagle and Linkerd; weighted round robin, the static stride
//! scheduler of gRPC; sticky, rendezvous hashing (Thaler and Ravishankar 1996) with bounded loads (Mirrokni, Thorup and
//! Zadimoghaddam 2016); spill-over and panic, Envoy.

mod balancer;
mod choose;
mod member;
mod outlier;
mod pick;
mod pool;
mod set;
mod sticky;
#[cfg(test)]
mod tests;

pub use balancer::Balancer;
pub use outlier::{Cause, OutlierSettings};
pub use pick::{Busy, EndpointHandle, Pick, Verdict};
pub use set::{BalanceTotals, EndpointStatus};
pub use sticky::{sticky_key, sticky_score};

use std::{sync::Arc, time::Duration};

/// The maximum number of endpoints of one balancer; further ones are ignored.
pub const ENDPOINTS_MAX: usize = 10_000;

/// The maximum weight of an endpoint; larger weights are clamped.
pub const WEIGHT_MAX: u32 = 1_000_000;

/// An endpoint as its source describes it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Endpoint<T> {
    /// The name that identifies the endpoint across updates of the set: usually address and port.
    pub name: Arc<str>,
    /// Its share of the traffic in relation to the others; 0 for no new calls.
    pub weight: u32,
    /// Its zone, if that is known.
    pub zone: Option<Arc<str>>,
    /// The caller's handle for reaching the endpoint.
    pub value: T,
}

impl<T> Endpoint<T> {
    /// An endpoint of weight 1 in no zone.
    pub fn new(name: impl Into<Arc<str>>, value: T) -> Self {
        Self { name: name.into(), weight: 1, zone: None, value }
    }
}

/// How an endpoint is chosen.
#[derive(Clone, Copy, Debug, Default, PartialEq)]
pub enum Strategy {
    /// Power of two choices by cost.
    #[default]
    PeakEwma,
    /// The fewest calls in flight for its weight.
    LeastLoaded,
    /// Weighted round robin.
    RoundRobin,
    /// Weighted random choice.
    Random,
    /// Consistent hashing by the call's key. No endpoint has more than `load_factor` times the average of calls in
    /// flight; a call that would exceed that goes to the next endpoint in the key's order. A call without a key uses
    /// [`Strategy::PeakEwma`].
    Sticky {
        /// At least 1; 1.25 is usual. Lower values spread load better and keep fewer calls at their key's endpoint.
        load_factor: f64,
    },
}

/// Zone-aware routing: prefers endpoints in the caller's zone.
#[derive(Clone, Debug, PartialEq)]
pub struct Locality {
    /// The zone of the caller.
    pub zone: Arc<str>,
    /// A call leaves the zone when the local endpoint costs more than this many times an endpoint outside.
    pub cross_zone_cost: f64,
}

impl Locality {
    /// Prefers `zone`, with a cross-zone cost of 3.
    pub fn new(zone: impl Into<Arc<str>>) -> Self {
        Self { zone: zone.into(), cross_zone_cost: 3.0 }
    }
}

/// Load balancer settings.
#[derive(Clone, Debug, PartialEq)]
pub struct BalanceSettings {
    /// How an endpoint is chosen.
    pub strategy: Strategy,
    /// The time constant with which latency and failures decay; at least a millisecond.
    pub decay: Duration,
    /// The cost of an endpoint that always fails, and the largest latency that a pushback can record.
    pub penalty: Duration,
    /// How long a new endpoint takes to reach its full weight; zero disables slow start.
    pub slow_start: Duration,
    /// Zone-aware routing, if any.
    pub locality: Option<Locality>,
    /// Ejections are ignored when less than this share of the weight is usable.
    pub panic_share: f64,
    /// Outlier ejection; `None` disables it.
    pub outliers: Option<OutlierSettings>,
}

impl Default for BalanceSettings {
    fn default() -> Self {
        Self {
            strategy: Strategy::PeakEwma,
            decay: Duration::from_secs(5),
            penalty: Duration::from_secs(5),
            slow_start: Duration::from_secs(15),
            locality: None,
            panic_share: 0.5,
            outliers: Some(OutlierSettings::default()),
        }
    }
}

/// The constraints of one pick.
#[derive(Clone, Copy, Debug, Default)]
pub struct PickConstraints<'a> {
    /// The [`Pick::id`]s of the endpoints that the same call has tried; they are skipped while there is an alternative.
    pub tried: &'a [u64],
    /// The key of a sticky call, from [`sticky_key`].
    pub key: Option<u64>,
}

/// There is no endpoint to call.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NoEndpoint {
    /// The set is empty, or every weight in it is 0.
    #[error("there is no endpoint")]
    None,
    /// There are endpoints, but the caller's predicate rejects them all.
    #[error("none of the endpoints can be used")]
    Unusable,
}
