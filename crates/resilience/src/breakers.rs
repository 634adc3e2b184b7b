//! A bounded registry of circuit breakers by name, with least-recently-used eviction.
//!
//! A target can have a breaker per method or per actor. Names come from requests, so clients decide how many there are;
//! past the capacity the least recently used breaker is evicted. Evicting an open breaker lets its target be tried
//! again, which is better than unbounded memory.

use crate::{Breaker, BreakerSettings, Forced, recent::LruMap};
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::fmt;

/// Breakers by name, all with the same settings, bounded in number.
///
/// ```
/// use outrigger_resilience::{BreakerSettings, Breakers};
/// let breakers = Breakers::new(BreakerSettings::default(), 100);
/// let orders = breakers.get("shop:orders");
/// assert_eq!(breakers.len(), 1);
/// # drop(orders);
/// ```
pub struct Breakers {
    settings: BreakerSettings,
    seed: u64,
    by_name: Mutex<LruMap<Breaker>>,
    /// The operator's override for all breakers, including future ones.
    forced: Mutex<Option<Forced>>,
}

impl Breakers {
    /// At most `capacity` breakers (at least one) with these settings.
    #[must_use]
    pub fn new(settings: BreakerSettings, capacity: usize) -> Self {
        let by_name = Mutex::new(LruMap::new(capacity));
        Self { settings, seed: 0, by_name, forced: Mutex::default() }
    }

    /// Sets the seed for the jitter of the open times; see [`Breaker::seeded`].
    #[must_use]
    pub fn seeded(mut self, seed: u64) -> Self {
        self.seed = seed;
        self
    }

    /// The breaker called `name`, created if it does not exist or was evicted.
    #[must_use]
    pub fn get(&self, name: &str) -> Breaker {
        let mut by_name = self.by_name.lock();
        if let Some(breaker) = by_name.find(name) {
            return breaker.clone();
        }
        let seed = crate::shard::hash(self.seed, name.as_bytes());
        let breaker = Breaker::seeded(self.settings.clone(), seed);
        if let Some(forced) = self.forced() {
            breaker.force(Some(forced), Mono(0));
        }
        by_name.insert(name, breaker.clone());
        breaker
    }

    /// Overrides the state of all breakers, future ones included; `None` ends the override.
    ///
    /// ```
    /// use outrigger_kernel::Mono;
    /// use outrigger_resilience::{BreakerSettings, Breakers, Forced, Open};
    /// let breakers = Breakers::new(BreakerSettings::default(), 100);
    /// breakers.force(Some(Forced::Open), Mono(1));
    /// assert_eq!(breakers.get("new").peek(Mono(2)), Err(Open::Forced));
    /// breakers.force(None, Mono(3));
    /// assert!(breakers.get("other").peek(Mono(4)).is_ok());
    /// ```
    pub fn force(&self, forced: Option<Forced>, now: Mono) {
        // Hold the registry's lock, so that no breaker is created meanwhile and missed.
        let by_name = self.by_name.lock();
        *self.forced.lock() = forced;
        for (_, breaker) in by_name.iter() {
            breaker.force(forced, now);
        }
    }

    /// The operator's override, if there is one.
    #[must_use]
    pub fn forced(&self) -> Option<Forced> {
        *self.forced.lock()
    }

    /// The breaker called `name`, if it exists. Creates none.
    #[must_use]
    pub fn find(&self, name: &str) -> Option<Breaker> {
        self.by_name.lock().peek(name).cloned()
    }

    /// All breakers, sorted by name.
    #[must_use]
    pub fn all(&self) -> Vec<(Box<str>, Breaker)> {
        let by_name = self.by_name.lock();
        let entries = by_name.iter().map(|(name, breaker)| (Box::from(name), breaker.clone()));
        let mut breakers: Vec<(Box<str>, Breaker)> = entries.collect();
        breakers.sort_unstable_by(|(name, _), (other, _)| name.cmp(other));
        breakers
    }

    /// The number of breakers.
    #[must_use]
    pub fn len(&self) -> usize {
        self.by_name.lock().len()
    }

    /// Whether there are no breakers.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }
}

impl fmt::Debug for Breakers {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let by_name = self.by_name.lock();
        write!(f, "Breakers({} of {})", by_name.len(), by_name.capacity())
    }
}

#[cfg(test)]
mod tests {
    use super::Breakers;
    use crate::{BreakerSettings, Phase, Trip};
    use outrigger_kernel::Mono;

    #[test]
    fn the_least_recently_used_breaker_is_evicted() {
        let settings =
            BreakerSettings { trip: Trip::ConsecutiveFailures(0), ..BreakerSettings::default() };
        let breakers = Breakers::new(settings, 2);
        let now = Mono(0);
        for name in ["a", "b"] {
            let permit = breakers.get(name).admit(now).unwrap();
            permit.record(false, now);
        }
        assert_eq!(breakers.get("a").status(now).phase, Phase::Open);

        breakers.get("c").admit(now).unwrap().record(true, now);
        assert_eq!(breakers.len(), 2);
        assert_eq!(breakers.get("a").status(now).phase, Phase::Open, "used after b, so kept");
        let names: Vec<_> = breakers.all().into_iter().map(|(name, _)| name).collect();
        assert_eq!(names, ["a".into(), "c".into()]);
        assert!(breakers.find("b").is_none() && breakers.find("c").is_some());
        assert_eq!(breakers.get("b").status(now).phase, Phase::Closed, "forgotten, so new");
    }
}
