//! Successes and failures with and without the variant of a roll-out, summed over all processes since its step began.
//!
//! Counters of the key space never conflict, so any number of processes report at once. After a report the process
//! checks the sums, and stops the roll-out if its variant fails too often; if several do that at once, the first commit
//! wins.

use super::{
    FlagError, Flags, counters,
    rollout::{Rollout, Stopped, Tally, judge},
};
use crate::{ApplyError, Signature, tables::OUTCOMES};
use outrigger_kernel::{Deadline, Wall};
use outrigger_keyspace::{Durability, Level, Write};
use std::collections::BTreeMap;

/// Most outcomes of one report, for each variant.
pub const OUTCOMES_MAX: u64 = 1_000_000;

/// The outcomes of a roll-out in its current step.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Outcomes {
    /// Of calls with the variant that is rolled out.
    pub treated: Tally,
    /// Of all other calls.
    pub others: Tally,
    /// Whether the roll-out is stopped.
    pub stopped: bool,
}

impl Flags {
    /// Adds outcomes, by variant, to the counters of the flag's roll-out, and stops the roll-out if its variant fails
    /// significantly more than the others ([`judge`]). Does nothing unless a roll-out is under way.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub async fn report(
        &self,
        name: &str,
        reported: &BTreeMap<String, Tally>,
        deadline: Deadline,
    ) -> Result<Outcomes, FlagError> {
        let (document, version) = self.read(name).await?;
        if let Some(other) = reported.keys().find(|name| !document.variants.contains_key(*name)) {
            return Err(FlagError::NoVariant(other.clone()));
        }
        let Some(rollout) = &document.rollout else { return Ok(Outcomes::default()) };
        let now = self.store.space().now();
        let under_way = rollout.is_under_way(now);
        if under_way {
            self.add(name, rollout, reported).await?;
        }

        let mut sums = self.outcomes(name, rollout).await?;
        if !under_way || !judge(sums.treated, sums.others) {
            return Ok(sums);
        }

        let share =
            |tally: Tally| format!("{:.1} % of {}", tally.failure_rate() * 100.0, tally.count());
        let treated = share(sums.treated);
        let others = share(sums.others);
        let why = format!("{:?} failed for {treated}, the others for {others}", rollout.variant);
        tracing::warn!(flag = name, why, "a roll-out is stopped");

        let stopped = Some(Stopped { at: now.0, why: why.clone() });
        let mut document = document.clone();
        document.rollout = Some(Rollout { stopped, ..rollout.clone() });
        let signature = Signature { author: "roll-out".to_owned(), note: why };
        match self.put(name, document, Some(version.number), &signature, deadline).await {
            // On a version conflict the flag was changed meanwhile: the next report judges the new version.
            Ok(_) | Err(FlagError::Apply(ApplyError::Version { .. })) => sums.stopped = true,
            Err(error) => return Err(error),
        }
        Ok(sums)
    }

    /// The outcomes of a roll-out of the flag `name` in its current step, or in the step in which it was stopped.
    ///
    /// # Errors
    /// See [`FlagError`].
    pub async fn outcomes(&self, name: &str, rollout: &Rollout) -> Result<Outcomes, FlagError> {
        self.outcomes_at(name, rollout, self.store.space().now()).await
    }

    /// The same for the step that the roll-out was in at `time`.
    pub(crate) async fn outcomes_at(
        &self,
        name: &str,
        rollout: &Rollout,
        time: Wall,
    ) -> Result<Outcomes, FlagError> {
        let keys = [(1, 1), (1, 0), (0, 1), (0, 0)];
        let keys = keys.map(|(treated, success)| {
            counters::key(&self.store, name, rollout.since(time), treated, success)
        });
        let snapshot = self.store.space().snapshot(Level::Linearizable).await;
        let snapshot = snapshot.map_err(crate::GetError::from)?;
        let counters = snapshot.get_many(&keys).await.map_err(crate::GetError::from)?;
        let mut counts = [0; 4];
        for (count, value) in counts.iter_mut().zip(counters) {
            if let Some(value) = value {
                *count = OUTCOMES.decode(value.bytes).map_err(crate::GetError::from)?.0;
            }
        }

        let [succeeded, failed, others_succeeded, others_failed] = counts;
        Ok(Outcomes {
            treated: Tally { succeeded, failed },
            others: Tally { succeeded: others_succeeded, failed: others_failed },
            stopped: rollout.stopped.is_some(),
        })
    }

    async fn add(
        &self,
        name: &str,
        rollout: &Rollout,
        reported: &BTreeMap<String, Tally>,
    ) -> Result<(), FlagError> {
        let since = rollout.since(self.store.space().now());
        let mut writes = Vec::new();
        for (variant, tally) in reported {
            let treated = u8::from(*variant == rollout.variant);
            for (success, count) in [(1, tally.succeeded), (0, tally.failed)] {
                let delta = i64::try_from(count.min(OUTCOMES_MAX)).unwrap_or_default();
                if delta > 0 {
                    writes.push(Write::Add {
                        key: counters::key(&self.store, name, since, treated, success),
                        delta,
                    });
                }
            }
        }

        if writes.is_empty() {
            return Ok(());
        }

        // A power cut may lose the latest outcomes; that is no reason to make apps wait for the disk.
        let space = self.store.space().clone().with_durability(Durability::Relaxed);
        space.write(writes).await.map_err(ApplyError::from)?;
        Ok(())
    }
}
