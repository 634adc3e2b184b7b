//! Per-target state of a policy (breaker, budget, bulkhead, limits, latencies), and how it is carried over when the policy
//! changes.
//!
//! Each part keeps its own state. When a policy is reloaded, a part whose settings are unchanged keeps its state: an
//! edited timeout does not close an open breaker, and an edited breaker does not refill the retry budget. Calls in
//! flight continue with the state they began with.

use crate::{
    AdaptiveTimeout, Breaker, Budget, Bulkhead, CachedDuration, HedgeSettings, Percentiles, Policy,
    RateLimiter, Throttle, Watch, recent::LruMap,
};
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{
    fmt,
    sync::{Arc, OnceLock},
    time::Duration,
};

/// A policy's state for one target. Clones share it.
///
/// ```
/// use outrigger_resilience::{BreakerSettings, Policy, PolicyState};
/// let policy = Policy { breaker: Some(BreakerSettings::default()), ..Policy::default() };
/// let state = PolicyState::new(&policy);
/// assert!(state.breaker().is_some());
///
/// // The policy gets a timeout; the breaker is still the one it was.
/// let changed = Policy { timeout: Some(std::time::Duration::from_secs(1)), ..policy.clone() };
/// let next = state.carried_over(&policy, &changed);
/// assert!(next.breaker().is_some());
/// ```
#[derive(Clone, Debug, Default)]
pub struct PolicyState {
    seed: u64,
    breaker: Option<Breaker>,
    watch: Option<Arc<dyn Watch>>,
    budget: Option<Arc<Budget>>,
    hedges: Option<Arc<Budget>>,
    latencies: Option<Arc<Latencies>>,
    bulkhead: Option<Bulkhead>,
    rate: Option<Arc<RateLimiter>>,
    throttle: Option<Arc<Throttle>>,
}

impl PolicyState {
    /// The initial state for `policy`.
    #[must_use]
    pub fn new(policy: &Policy) -> Self {
        Self::seeded(policy, 0)
    }

    /// The initial state, with a seed for the jitter of the breaker's open times; see [`Breaker::seeded`].
    #[must_use]
    pub fn seeded(policy: &Policy, seed: u64) -> Self {
        Self {
            seed,
            breaker: policy.breaker.clone().map(|settings| Breaker::seeded(settings, seed)),
            watch: None,
            budget: policy.budget.map(|settings| Arc::new(Budget::new(settings))),
            hedges: policy.hedge.map(|settings| Arc::new(Budget::new(settings.budget()))),
            latencies: policy.measures().then(Arc::default),
            bulkhead: policy.bulkhead.map(Bulkhead::new),
            rate: match policy.rate {
                Some(quota) if policy.share.is_none() => {
                    Some(Arc::new(RateLimiter::new(policy.algorithm, quota)))
                }
                _ => None,
            },
            throttle: policy.throttle.map(|settings| Arc::new(Throttle::new(settings))),
        }
    }

    /// The state of a target whose breaker is kept elsewhere, for instance in [`crate::Breakers`].
    #[must_use]
    pub fn with_breaker(breaker: Option<Breaker>) -> Self {
        Self { breaker, ..Self::default() }
    }

    /// Uses a breaker that is kept elsewhere, for example one per method while the other parts are per target.
    #[must_use]
    pub fn with_shared_breaker(mut self, breaker: Option<Breaker>) -> Self {
        self.breaker = breaker;
        self
    }

    /// Uses a bulkhead that is kept elsewhere, for example one cell of a [`crate::CellBulkhead`].
    #[must_use]
    pub fn with_bulkhead(mut self, bulkhead: Option<Bulkhead>) -> Self {
        self.bulkhead = bulkhead;
        self
    }

    /// Sets an observer of the policy's decisions.
    #[must_use]
    pub fn watched_by(mut self, watch: Arc<dyn Watch>) -> Self {
        self.watch = Some(watch);
        self
    }

    /// The state for `new`, which replaces `old`: parts with unchanged settings keep their state.
    #[must_use]
    pub fn carried_over(&self, old: &Policy, new: &Policy) -> Self {
        let fresh = Self::seeded(new, self.seed);
        let limit = |policy: &Policy| (policy.rate, policy.algorithm, policy.share.clone());
        let same_rate = limit(old) == limit(new);
        let keep_if = |is_same: bool| if is_same { self.clone() } else { fresh.clone() };
        Self {
            seed: self.seed,
            breaker: keep_if(old.breaker == new.breaker).breaker,
            watch: self.watch.clone(),
            budget: keep_if(old.budget == new.budget).budget,
            hedges: keep_if(old.hedge == new.hedge).hedges,
            latencies: keep_if(old.measures() && new.measures()).latencies,
            bulkhead: keep_if(old.bulkhead == new.bulkhead).bulkhead,
            rate: keep_if(same_rate).rate,
            throttle: keep_if(old.throttle == new.throttle).throttle,
        }
    }

    #[inline]
    pub(crate) fn watch(&self) -> Option<&Arc<dyn Watch>> {
        self.watch.as_ref()
    }

    /// The target's breaker, if the policy has one.
    #[must_use]
    #[inline]
    pub fn breaker(&self) -> Option<&Breaker> {
        self.breaker.as_ref()
    }

    /// The target's budget for retries and hedges, if the policy has one.
    #[must_use]
    #[inline]
    pub fn budget(&self) -> Option<&Budget> {
        self.budget.as_deref()
    }

    /// The hedges' own budget, if the policy has hedges.
    #[must_use]
    #[inline]
    pub fn hedges(&self) -> Option<&Budget> {
        self.hedges.as_deref()
    }

    /// The target's bulkhead, if the policy has one.
    #[must_use]
    #[inline]
    pub fn bulkhead(&self) -> Option<&Bulkhead> {
        self.bulkhead.as_ref()
    }

    /// The rate limiter, if the policy has one.
    #[must_use]
    #[inline]
    pub fn rate(&self) -> Option<&RateLimiter> {
        self.rate.as_deref()
    }

    /// The throttle, if the policy has one. Pass it the shedding level from responses ([`Throttle::record_shed_level`]).
    #[must_use]
    #[inline]
    pub fn throttle(&self) -> Option<&Throttle> {
        self.throttle.as_deref()
    }

    /// The latencies of attempts, if the policy needs them.
    #[must_use]
    #[inline]
    pub fn latencies(&self) -> Option<&Latencies> {
        self.latencies.as_deref()
    }
}

/// The latencies of the attempts at a target, with cached values derived from them.
#[derive(Debug)]
pub struct Latencies {
    seen: Percentiles,
    /// The subset of attempts that timed out; created for the first of them.
    timed_out: OnceLock<Percentiles>,
    usual: CachedDuration,
    limit: CachedDuration,
    hedge: CachedDuration,
}

/// The minimum number of samples for a median.
const USUAL_MIN: u64 = 20;
/// How long a derived value is cached.
const REFRESH: Duration = Duration::from_millis(500);
const WINDOW: Duration = Duration::from_secs(30);
const SLOTS: usize = 6;

impl Default for Latencies {
    fn default() -> Self {
        let cached = || CachedDuration::new(REFRESH);
        Self {
            seen: Percentiles::new(WINDOW, SLOTS),
            timed_out: OnceLock::new(),
            usual: cached(),
            limit: cached(),
            hedge: cached(),
        }
    }
}

impl Latencies {
    /// The latencies of all recorded attempts of the last 30 s.
    #[must_use]
    pub fn seen(&self) -> &Percentiles {
        &self.seen
    }

    /// Records an attempt that timed out after `waited`.
    #[cold]
    pub fn gave_up(&self, waited: Duration, now: Mono) {
        self.seen.record(waited, now);
        self.timed_out.get_or_init(|| Percentiles::new(WINDOW, SLOTS)).record(waited, now);
    }

    /// The median latency of the attempts that got a response. Timeouts are excluded, because they would keep callers
    /// from trying a target that has recovered.
    #[must_use]
    #[inline]
    pub fn usual(&self, now: Mono) -> Option<Duration> {
        self.usual.get(now, || {
            let seen = self.seen.counts(now);
            let answered = match self.timed_out.get() {
                Some(timed_out) => seen.without(&timed_out.counts(now)),
                None => seen,
            };
            (answered.total() >= USUAL_MIN).then(|| answered.percentile(0.5)).flatten()
        })
    }

    /// The adaptive timeout of an attempt.
    #[must_use]
    pub fn limit(&self, adaptive: &AdaptiveTimeout, now: Mono) -> Option<Duration> {
        self.limit.get(now, || adaptive.limit(&self.seen, now))
    }

    /// The delay after which an attempt gets a hedge.
    #[must_use]
    pub fn hedge_delay(&self, hedge: &HedgeSettings, now: Mono) -> Option<Duration> {
        self.hedge.get(now, || hedge.delay(&self.seen, now))
    }
}

/// The states of policies by name, each carried over when its policy changes. At capacity the least recently used
/// states are evicted.
///
/// ```
/// use outrigger_resilience::{Policy, PolicyStates};
/// let states = PolicyStates::new(100);
/// let policy = Policy::recommended();
/// let one = states.get("orders", &policy);
/// let again = states.get("orders", &policy);
/// assert!(std::ptr::eq(one.budget().unwrap(), again.budget().unwrap()));
/// ```
pub struct PolicyStates {
    seed: u64,
    by_name: Mutex<LruMap<(Policy, PolicyState)>>,
}

impl PolicyStates {
    /// An empty registry for at most `capacity` states (at least one).
    #[must_use]
    pub fn new(capacity: usize) -> Self {
        Self { seed: 0, by_name: Mutex::new(LruMap::new(capacity)) }
    }

    /// Sets the seed for the jitter of the breakers' open times; see [`Breaker::seeded`]. Each name gets its own
    /// jitter, and with different seeds so does each process.
    #[must_use]
    pub fn seeded(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// The state of the policy called `name`, whose current settings are `policy`.
    #[must_use]
    pub fn get(&self, name: &str, policy: &Policy) -> PolicyState {
        let mut by_name = self.by_name.lock();
        if let Some((before, state)) = by_name.find(name) {
            if *before != *policy {
                *state = state.carried_over(before, policy);
                *before = policy.clone();
            }
            return state.clone();
        }
        let state = PolicyState::seeded(policy, crate::shard::hash(self.seed, name.as_bytes()));
        by_name.insert(name, (policy.clone(), state.clone()));
        state
    }
}

impl fmt::Debug for PolicyStates {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by_name = self.by_name.lock();
        write!(f, "PolicyStates({} of {})", by_name.len(), by_name.capacity())
    }
}

#[cfg(test)]
mod tests {
    use super::PolicyStates;
    use crate::{BudgetSettings, Phase, Policy};
    use outrigger_kernel::Mono;
    use std::time::Duration;

    #[test]
    fn unchanged_parts_keep_their_state() {
        let states = PolicyStates::new(2);
        let policy = Policy::recommended();
        let before = states.get("orders", &policy);
        for _ in 0..100 {
            if let Ok(pass) = before.breaker().unwrap().enter(Mono(1)) {
                pass.report(crate::Outcome::FAILURE, Mono(1));
            }
        }
        let phase = |state: &crate::PolicyState| state.breaker().unwrap().status(Mono(2)).phase;
        assert_eq!(phase(&before), Phase::Open);

        let changed = Policy {
            timeout: Some(Duration::from_secs(1)),
            budget: Some(BudgetSettings { share: 0.5, ..BudgetSettings::default() }),
            ..policy.clone()
        };
        let after = states.get("orders", &changed);
        assert_eq!(phase(&after), Phase::Open, "the breaker is the one it was");
        assert!(!std::ptr::eq(before.budget().unwrap(), after.budget().unwrap()));
        assert!(std::ptr::eq(before.latencies().unwrap(), after.latencies().unwrap()));

        let other = states.get("other", &policy);
        for _ in 0..100 {
            if let Ok(pass) = other.breaker().unwrap().enter(Mono(1)) {
                pass.report(crate::Outcome::FAILURE, Mono(1));
            }
        }
        let wait = |state: &crate::PolicyState| state.breaker().unwrap().status(Mono(2)).wait;
        assert_ne!(wait(&before), wait(&other), "two targets are not probed in one instant");

        for name in ["a", "b"] {
            let _state = states.get(name, &policy);
        }
        assert_eq!(phase(&states.get("orders", &policy)), Phase::Closed, "forgotten, so new");
    }
}
