//! Fallback: the response to give when a call has failed after all its attempts.
//!
//! ```text
//!   final outcome --- good ------------------------------------------------> it
//!                 --- bad ---> step 1 --- cannot ---> step 2 --- cannot ---> ... ---> the failure, as it is
//!                                |                      |
//!                                +--- an answer, marked as degraded
//! ```
//!
//! A [`Fallback`] is a list of steps, usually from best to worst: the last good answer, another target, a constant. It
//! sees only the outcome of the whole call, after all retries: inside the retry loop, a fallback would hide the failure
//! from the retry, the breaker and the statistics, and the real target would never be tried again.
//!
//! Every answer it gives counts as *degraded*, neither as success nor as failure, so that a working fallback is not
//! mistaken for a working service. The caller says so in the answer (`outrigger-degraded: 1`).
//!
//! | step | can | note |
//! |---|---|---|
//! | last good answer | if one younger than `age_max` is kept | see [`LastGood`]; its age belongs in the answer |
//! | alternate target | if `time_min` of the deadline is left, once | must not depend on what has failed |
//! | constant | always | the last step, if there is one |
//!
//! A code path that runs only in emergencies tends to fail in one. `exercise` is the share of successful calls that run
//! the fallback as well ([`Fallback::is_exercised`]): their own answer is used, the fallback's is only checked.
//!
//! Default: no steps, nothing exercised.

use crate::{
    cache::{Store, StoreBounds},
    rng::unit,
};
use outrigger_kernel::{Deadline, Mono};
use std::{
    fmt,
    hash::Hash,
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// The maximum number of steps of a fallback; further ones are ignored.
pub const STEPS_MAX: usize = 8;

/// One step: `T` names a target, `A` is an answer.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Step<T, A> {
    /// The last good answer.
    LastGood {
        /// The answer's maximum age.
        age_max: Duration,
    },
    /// Another target.
    Alternate {
        /// The target.
        target: T,
        /// The minimum time until the deadline for trying the target.
        time_min: Duration,
    },
    /// A constant.
    Answer(A),
}

/// A list of fallback steps, with counters of their use.
#[derive(Debug)]
pub struct Fallback<T, A> {
    steps: Vec<Step<T, A>>,
    exercise: f64,
    taken: [AtomicU64; STEPS_MAX],
    exhausted: AtomicU64,
}

/// The source of a degraded answer.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Degraded<'a, T, A> {
    /// The last good answer, with its age.
    LastGood(Duration),
    /// Call this target. If it fails, ask for the next step.
    Alternate(&'a T),
    /// This constant.
    Answer(&'a A),
}

/// The next fallback step that a call will try.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FallbackPosition(usize);

impl<T, A> Fallback<T, A> {
    /// A fallback of these steps; `exercise` is the share of successful calls that run it as well.
    #[must_use]
    pub fn new(mut steps: Vec<Step<T, A>>, exercise: f64) -> Self {
        steps.truncate(STEPS_MAX);
        Self { steps, exercise, taken: Default::default(), exhausted: AtomicU64::new(0) }
    }

    /// The next usable step from `position` on for a failed call; `None` if the caller must return the failure.
    ///
    /// `last_good` is the time of the last good answer, if one is stored.
    pub fn next(
        &self,
        position: &mut FallbackPosition,
        now: Mono,
        deadline: Deadline,
        last_good: Option<Mono>,
    ) -> Option<Degraded<'_, T, A>> {
        while let Some(step) = self.steps.get(position.0) {
            let taken = &self.taken[position.0];
            position.0 += 1;
            let degraded = match step {
                Step::LastGood { age_max } => last_good
                    .map(|at| now.since(at))
                    .filter(|age| age <= age_max)
                    .map(Degraded::LastGood),
                Step::Alternate { target, time_min } => {
                    let left = deadline.remaining(now);
                    (!left.is_zero() && left >= *time_min).then_some(Degraded::Alternate(target))
                }
                Step::Answer(answer) => Some(Degraded::Answer(answer)),
            };
            if degraded.is_some() {
                taken.fetch_add(1, Relaxed);
                return degraded;
            }
        }
        self.exhausted.fetch_add(1, Relaxed);
        None
    }

    /// Whether a successful call should run the steps as well, to test them, given random bits.
    #[must_use]
    pub fn is_exercised(&self, random: u64) -> bool {
        !self.steps.is_empty() && unit(random) < self.exercise
    }

    /// The steps.
    #[must_use]
    pub fn steps(&self) -> &[Step<T, A>] {
        &self.steps
    }

    /// How often each step was taken.
    pub fn taken(&self) -> impl Iterator<Item = u64> {
        self.taken[..self.steps.len()].iter().map(|taken| taken.load(Relaxed))
    }

    /// How often there was no step left.
    #[must_use]
    pub fn exhausted(&self) -> u64 {
        self.exhausted.load(Relaxed)
    }
}

/// The last good answers, by request. The key must include everything an answer depends on, including the caller.
pub struct LastGood<K, A>(Store<K, (Mono, A)>);

impl<K: Clone + Eq + Hash, A: Clone> LastGood<K, A> {
    /// An empty store.
    #[must_use]
    pub fn new(bounds: StoreBounds) -> Self {
        Self(Store::new(bounds))
    }

    /// Stores a good answer of `bytes` bytes.
    pub fn keep(&self, key: K, answer: A, bytes: usize, now: Mono) {
        self.0.put(key, (now, answer), bytes);
    }

    /// The time and value of the last good answer for `key`.
    #[must_use]
    pub fn get(&self, key: &K) -> Option<(Mono, A)> {
        self.0.get(key)
    }
}

impl<K, A> fmt::Debug for LastGood<K, A> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("LastGood")
    }
}

#[cfg(test)]
mod tests {
    use super::{Degraded, Fallback, FallbackPosition, LastGood, Step};
    use crate::cache::StoreBounds;
    use outrigger_kernel::{Deadline, Mono};
    use std::time::Duration;

    const START: Mono = Mono(1 << 40);

    fn fallback() -> Fallback<&'static str, &'static str> {
        let steps = vec![
            Step::LastGood { age_max: Duration::from_secs(60) },
            Step::Alternate { target: "replica", time_min: Duration::from_millis(100) },
            Step::Answer("sorry"),
        ];
        Fallback::new(steps, 0.01)
    }

    fn at(ms: u64) -> Mono {
        START.plus(Duration::from_millis(ms))
    }

    #[test]
    fn steps_are_taken_in_order_and_unusable_ones_skipped() {
        let fallback = fallback();
        let deadline = Deadline(at(61_000));
        let mut position = FallbackPosition::default();
        let young = fallback.next(&mut position, at(60_000), deadline, Some(START));
        assert_eq!(young, Some(Degraded::LastGood(Duration::from_secs(60))));
        assert_eq!(
            fallback.next(&mut position, at(60_000), deadline, None),
            Some(Degraded::Alternate(&"replica"))
        );
        assert_eq!(
            fallback.next(&mut position, at(60_500), deadline, None),
            Some(Degraded::Answer(&"sorry"))
        );
        assert_eq!(fallback.next(&mut position, at(60_500), deadline, None), None);

        let mut position = FallbackPosition::default();
        // Too old, and too late for another target.
        let poor = fallback.next(&mut position, at(60_901), deadline, Some(START));
        assert_eq!(poor, Some(Degraded::Answer(&"sorry")));
        assert_eq!(
            (fallback.taken().collect::<Vec<_>>(), fallback.exhausted()),
            (vec![1, 1, 2], 1)
        );
    }

    #[test]
    fn the_exercised_share_follows_the_setting() {
        let exercised = |fallback: &Fallback<_, _>| {
            (0..10_000_u64).filter(|n| fallback.is_exercised(n * (u64::MAX / 10_000))).count()
        };
        assert!(exercised(&fallback()).abs_diff(100) <= 1);
        assert_eq!(exercised(&Fallback::new(Vec::new(), 1.0)), 0);
    }

    #[test]
    fn a_ten_minute_outage_gets_only_degraded_answers() {
        let last_good = LastGood::new(StoreBounds::default());
        last_good.keep("key", "good", 4, START);
        let fallback = fallback();
        for second in 1..=600 {
            let now = at(second * 1_000);
            let (kept, answer) = last_good.get(&"key").unwrap();
            let mut position = FallbackPosition::default();
            let deadline = Deadline(now.plus(Duration::from_millis(50)));
            match fallback.next(&mut position, now, deadline, Some(kept)) {
                Some(Degraded::LastGood(age)) => assert!(age.as_secs() <= 60 && answer == "good"),
                other => assert!(second > 60 && other == Some(Degraded::Answer(&"sorry"))),
            }
        }
        assert_eq!(fallback.taken().sum::<u64>(), 600);
    }
}
