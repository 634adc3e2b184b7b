//! Staged roll-outs: more and more keys get a variant, unless it fails more than the others.
//!
//! Two pure functions. [`Rollout::percent`] gives the progress of a roll-out; it depends on time alone, so no process
//! has to be alive for the next step. [`judge`] compares the failures with and without the variant, and decides whether
//! to stop. Each step is judged by itself, so that both sides cover the same period in a fixed proportion, and nothing
//! is judged once all keys have the variant. Otherwise an hour in which everything failed would count against the side
//! that was larger then.

use outrigger_kernel::Wall;
use outrigger_resilience::rollout::Sample;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};

/// Most steps of a roll-out.
pub const STEPS_MAX: usize = 20;

/// A staged roll-out of a variant.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields, rename_all = "camelCase")]
#[schemars(rename = "FlagRollout")]
pub struct Rollout {
    /// The variant.
    pub variant: String,
    /// The steps, in order.
    pub steps: Vec<Step>,
    /// When the first step began, in milliseconds since 1970; set on write if it is omitted.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub started: Option<u64>,
    /// Set once the roll-out is stopped; it then gives no key the variant.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub stopped: Option<Stopped>,
}

/// A step of a roll-out.
#[derive(Clone, Copy, Debug, PartialEq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RolloutStep")]
pub struct Step {
    /// The percentage of keys that get the variant.
    pub percent: f64,
    /// The duration of the step. The last step needs none, and never ends.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub seconds: u64,
}

/// When and why a roll-out was stopped early.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "RolloutStop")]
pub struct Stopped {
    /// When, in milliseconds since 1970.
    pub at: u64,
    /// The reason.
    pub why: String,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde asks in this way")]
fn is_zero(seconds: &u64) -> bool {
    *seconds == 0
}

/// Whether `steps` are valid: their percentages rise, and all but the last have a duration.
pub(super) fn are_valid_steps(steps: &[Step]) -> bool {
    let rising =
        steps.windows(2).all(|pair| pair[0].percent < pair[1].percent && pair[0].seconds > 0);
    let within = steps.iter().all(|step| (0.0..=100.0).contains(&step.percent));
    (1..=STEPS_MAX).contains(&steps.len()) && rising && within
}

impl Rollout {
    /// The percentage of keys that have the variant at `now`.
    #[must_use]
    pub fn percent(&self, now: Wall) -> f64 {
        if self.stopped.is_some() {
            return 0.0;
        }
        self.step(now).map_or(0.0, |(step, _)| step.percent)
    }

    /// Whether some keys have the variant at `now` and others do not, so that they can be compared.
    #[must_use]
    pub fn is_under_way(&self, now: Wall) -> bool {
        let percent = self.percent(now);
        percent > 0.0 && percent < 100.0
    }

    /// When the current step began, in milliseconds since 1970; for a stopped roll-out, the step in which it was
    /// stopped.
    pub(super) fn since(&self, now: Wall) -> u64 {
        let at = self.stopped.as_ref().map_or(now, |stopped| Wall(stopped.at));
        self.step(at).map_or(self.started.unwrap_or_default(), |(_, since)| since)
    }

    /// Moves the start, so that the step which was interrupted at `paused` begins again at `now`. The whole step is repeated,
    /// since outcomes are counted from the beginning of a step, and its remainder may be too short to judge.
    pub(super) fn resume(&mut self, paused: Wall, now: Wall) {
        // The last step never ends. Moving it would show the step before to a process whose clock is behind.
        if self.step(paused).is_some_and(|(step, _)| Some(step) == self.steps.last()) {
            return;
        }
        let delay = now.0.saturating_sub(self.since(paused));
        self.started = self.started.map(|started| started.saturating_add(delay));
    }

    /// The step that `now` is in, and when it began.
    fn step(&self, now: Wall) -> Option<(&Step, u64)> {
        let mut since = self.started?;
        // Not started yet: clocks differ a little.
        now.0.checked_sub(since)?;
        let (last, before) = self.steps.split_last()?;
        for step in before {
            let next = since.saturating_add(step.seconds.saturating_mul(1_000));
            if now.0 < next {
                return Some((step, since));
            }
            since = next;
        }
        Some((last, since))
    }
}

/// How many calls succeeded and failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(deny_unknown_fields)]
#[schemars(rename = "OutcomeTally")]
pub struct Tally {
    /// The number of successes.
    #[serde(default)]
    pub succeeded: u64,
    /// The number of failures.
    #[serde(default)]
    pub failed: u64,
}

impl Tally {
    /// The total.
    #[must_use]
    pub fn count(self) -> u64 {
        self.succeeded.saturating_add(self.failed)
    }

    /// The failure rate, 0 to 1.
    #[must_use]
    #[expect(clippy::cast_precision_loss, reason = "a share of 16 digits is precise enough")]
    pub fn failure_rate(self) -> f64 {
        self.failed as f64 / self.count().max(1) as f64
    }
}

/// Whether calls with the variant fail significantly more often than the others.
#[must_use]
pub fn judge(treated: Tally, others: Tally) -> bool {
    let sample = |tally: Tally| Sample { count: tally.count(), bad: tally.failed };
    sample(treated).is_worse_than(sample(others))
}

#[cfg(test)]
mod tests {
    use super::{Rollout, Step, Stopped, Tally, are_valid_steps, judge};
    use outrigger_kernel::Wall;
    use outrigger_kernel::World;
    use outrigger_sim::SimWorld;

    fn plan() -> Rollout {
        let steps = [(5.0, 60), (50.0, 600), (100.0, 0)];
        let steps = steps.map(|(percent, seconds)| Step { percent, seconds }).to_vec();
        Rollout { variant: "on".to_owned(), steps, started: Some(1_000_000), stopped: None }
    }

    #[test]
    fn steps_advance_with_time() {
        let mut plan = plan();
        let at = |plan: &Rollout, seconds: u64| plan.percent(Wall(1_000_000 + seconds * 1_000));
        assert!(plan.percent(Wall(999_000)).abs() < 1e-9);

        for (seconds, percent) in
            [(0, 5.0), (59, 5.0), (60, 50.0), (659, 50.0), (660, 100.0), (1 << 40, 100.0)]
        {
            assert!((at(&plan, seconds) - percent).abs() < 1e-9, "after {seconds} s");
            let now = Wall(1_000_000 + seconds * 1_000);
            assert_eq!(plan.is_under_way(now), percent < 100.0);
            let since = [1_000_000, 1_060_000, 1_660_000]
                [usize::from(seconds >= 60) + usize::from(seconds >= 660)];
            assert_eq!(plan.since(now), since);
        }

        plan.stopped = Some(Stopped { at: 1_070_000, why: String::new() });
        assert!(at(&plan, 100).abs() < 1e-9);
        assert_eq!(plan.since(Wall(9_000_000)), 1_060_000);
    }

    #[test]
    fn steps_are_validated() {
        let are = |steps: &[(f64, u64)]| {
            let step =
                |(percent, seconds): &(f64, u64)| Step { percent: *percent, seconds: *seconds };
            are_valid_steps(&steps.iter().map(step).collect::<Vec<_>>())
        };
        assert!(are(&[(1.0, 5), (2.0, 5)]) && are(&[(100.0, 0)]));
        for wrong in
            [&[][..], &[(5.0, 0), (6.0, 0)], &[(5.0, 1), (5.0, 0)], &[(101.0, 0)], &[(f64::NAN, 0)]]
        {
            assert!(!are(wrong), "{wrong:?}");
        }
    }

    /// Simulates `count` calls, one in `every` with the variant. Returns after how many of those the roll-out is
    /// stopped, if it is.
    fn run(seed: u64, every: u64, treated_fails: f64, others_fail: f64, count: u64) -> Option<u64> {
        let world = SimWorld::new(seed);
        let mut treated = Tally::default();
        let mut others = Tally::default();
        #[expect(clippy::cast_precision_loss, reason = "a random number")]
        let below = |share: f64| (world.random() >> 11) as f64 / (1_u64 << 53) as f64 <= share;
        for n in 0..count {
            let (tally, share) = if n % every == 0 {
                (&mut treated, treated_fails)
            } else {
                (&mut others, others_fail)
            };
            if below(share) {
                tally.failed += 1
            } else {
                tally.succeeded += 1
            }

            if judge(treated, others) {
                return Some(treated.count());
            }
        }
        None
    }

    #[test]
    fn equal_variant_is_rarely_stopped_and_worse_variant_soon() {
        for (every, share) in [(20, 0.01), (2, 0.01), (20, 0.2), (4, 0.5), (20, 0.001)] {
            let stopped = (0..200).filter(|seed| run(*seed, every, share, share, 5_000).is_some());
            assert!(stopped.count() <= 1, "one in {every}, {share} fail on both sides");
        }
        for seed in 0..50 {
            let after = run(seed, 20, 0.2, 0.01, 20_000).expect("20 % failures against 1 %");
            assert!(after <= 150, "after {after}");
            assert!(run(seed, 20, 0.01, 0.2, 5_000).is_none(), "better is not worse");
        }
        assert!(!judge(Tally { succeeded: 0, failed: 99 }, Tally { succeeded: 0, failed: 99 }));
    }
}
