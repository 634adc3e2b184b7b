//! What each phase of a rollout gives the versions, and the record after a change of phase.

use crate::{
    seen::Seen,
    tables::{Phase, Rollout},
};
use outrigger_kernel::Wall;
use outrigger_resilience::rollout::Split;

/// How many losers are remembered.
const LOSERS_MAX: usize = 16;

impl Rollout {
    /// The share of the new version.
    pub(crate) fn percent(&self) -> f64 {
        match self.phase() {
            Phase::Waiting | Phase::RolledBack => 0.0,
            Phase::Stepping => self.steps.get(self.step as usize).map_or(0.0, |step| step.percent),
            Phase::Checking => 50.0,
            Phase::Baking | Phase::Done => 100.0,
        }
    }

    pub(crate) fn split(&self) -> Split {
        let new = self.is_running().then(|| self.version.clone());
        Split {
            new,
            share: self.percent() / 100.0,
            seed: self.started_ms,
            losers: self.losers.clone(),
        }
    }

    /// An instance does jobs, bindings and workflows only while none of a lower rank is ready.
    pub(crate) fn rank(&self, version: &str) -> u8 {
        // While it is checked, both take part, so that a broker can divide its events between them.
        let is_for_new = self.phase() == Phase::Baking
            || self.phase() == Phase::Checking && version == self.version;
        self.split().rank(version, is_for_new)
    }

    /// The same with `version` as the last of those that get work.
    pub(crate) fn holding_back(&self, version: &str) -> Self {
        let mut next = self.clone();
        next.losers.retain(|loser| loser != version);
        next.losers.push(version.to_owned());
        next
    }

    /// This plan as the rollout that follows `before`.
    pub(crate) fn after(&self, before: Option<&Self>, now: Wall) -> Self {
        Self {
            started_ms: now.0,
            since_ms: now.0,
            round: before.map_or(0, |rollout| rollout.round) + 1,
            ..self.clone()
        }
    }

    pub(crate) fn in_phase(&self, phase: Phase, seen: &Seen, now: Wall) -> Self {
        let mut next = Self {
            phase: phase.into(),
            round: self.round + 1,
            since_ms: now.0,
            suspected: Vec::new(),
            ..self.clone()
        };
        if self.phase() == Phase::Stepping {
            next.baking_since_ms = now.0;
        }

        next.baseline.add(&seen.old.counts);
        next.earlier.add(&seen.new.counts);
        next.earlier.clear_open();
        next
    }

    pub(crate) fn rolled_back(&self, cause: String, now: Wall) -> Self {
        // A version that has failed comes after those that were only replaced.
        let mut next =
            self.holding_back(&self.version).in_phase(Phase::RolledBack, &Seen::default(), now);
        next.cause = Some(cause);
        next.losers.retain(|loser| !self.old.contains(loser));
        next.losers.drain(..next.losers.len().saturating_sub(LOSERS_MAX));
        next
    }

    fn with_old_replaced(mut self) -> Self {
        self.losers.retain(|loser| !self.old.contains(loser));
        self.losers.drain(
            ..(self.losers.len() + self.old.len())
                .saturating_sub(LOSERS_MAX)
                .min(self.losers.len()),
        );
        self.losers.splice(0..0, self.old.clone());
        self
    }

    /// After the current step, or after baking.
    pub(crate) fn promoted(&self, seen: &Seen, now: Wall) -> Self {
        match self.phase() {
            Phase::Waiting => self.in_phase(Phase::Stepping, seen, now),
            Phase::Stepping if self.step as usize + 1 < self.steps.len() => {
                Self { step: self.step + 1, ..self.in_phase(Phase::Stepping, seen, now) }
            }
            Phase::Stepping if self.bake_ms > 0 => self.in_phase(Phase::Baking, seen, now),
            _ => self.in_phase(Phase::Done, seen, now).with_old_replaced(),
        }
    }
}
