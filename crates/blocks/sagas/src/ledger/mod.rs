//! What a schedule does next: which of its times wait, are skipped or start an instance. Pure.
//!
//! ```text
//!   due times --(pause, catchUp)--> waiting --.
//!   a requested run --------------------------+--(overlap)--> starting --> the instance
//!   the times of a backfill ------------------'
//! ```
//!
//! A start is stored in the [`Ledger`] before it is made, and nothing else is decided until its instance exists. So any runtime can
//! finish the start of one that has crashed, and no runtime can overlook an instance that another one is about to start.

#[cfg(test)]
mod tests;

use crate::tables::{Launch, Ledger};
use outrigger_jobs::timetable::{CatchUp, Order, OrderError, SkipReason, to_the_second};
use outrigger_kernel::Wall;
use outrigger_resources::{
    saga::{Overlap, SchedulePolicy},
    spellings::Schedule,
};

/// How many times may wait. Further ones stay due, and then count as missed.
const WAITING_MAX: usize = 1_000;

/// What a runtime does for a schedule after it has stored the ledger. The times are those of instances.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Step {
    /// Starts this instance.
    Start(Wall),
    /// Ends this instance, and waits until it has ended.
    Replace(Wall),
    /// Waits until one of these instances has ended, or something else happens.
    Wait(Vec<Wall>),
}

/// A schedule with its settings.
#[derive(Clone, Copy)]
pub(crate) struct Rules<'a> {
    pub(crate) schedule: &'a Schedule,
    pub(crate) policy: SchedulePolicy,
}

/// Whether two times have one instance.
fn is_same(one_ms: u64, other_ms: u64) -> bool {
    to_the_second(Wall(one_ms)) == to_the_second(Wall(other_ms))
}

impl Ledger {
    /// Records that the instance for `time` exists, if its start was pending.
    pub(crate) fn confirm(&mut self, time: Wall) {
        match self.starting.take_if(|launch| launch.time_ms == time.0) {
            Some(launch) if launch.is_backfill => self.backfilling_ms.push(launch.time_ms),
            Some(launch) => self.last_ms = Some(launch.time_ms),
            // A pause has put it back while it was being started.
            None if self.waiting_ms.first() == Some(&time.0) => {
                self.last_ms = Some(self.waiting_ms.remove(0));
            }
            None => {}
        }
    }

    /// Carries out `order`, also for the times that wait and for a start that has not succeeded yet.
    pub(crate) fn obey(&mut self, order: &Order, now: Wall) -> Result<(), OrderError> {
        self.controls.obey(order, now)?;
        if matches!(order, Order::Pause(_))
            && let Some(launch) = self.starting.take_if(|launch| !launch.is_backfill)
        {
            self.waiting_ms.insert(0, launch.time_ms);
        }

        if matches!(order, Order::CancelBackfill | Order::Restore)
            && let Some(launch) = self.starting.take_if(|launch| launch.is_backfill)
        {
            // The start may be in flight. If no instance comes of it, the time is forgotten.
            self.backfilling_ms.push(launch.time_ms);
        }
        if matches!(order, Order::Restore) {
            self.controls.skip_each(&std::mem::take(&mut self.waiting_ms), SkipReason::Restored);
        }
        Ok(())
    }

    /// Takes in the times from `next` on that are due. Returns the first that is not taken; `None` if the schedule has no more.
    pub(crate) fn admit(&mut self, rules: Rules<'_>, mut next: Wall, now: Wall) -> Option<Wall> {
        let schedule = rules.schedule;
        let catch_up = rules.policy.catch_up.map_or(CatchUp::Once, CatchUp::Within);
        loop {
            while next <= now && self.knows(next) {
                next = schedule.following(next, next)?;
            }
            next = self.controls.first_to_run(schedule, catch_up, next, now)?;
            if next > now || self.waiting_ms.len() >= WAITING_MAX {
                return Some(next);
            }
            if !self.knows(next) {
                self.waiting_ms.push(next.0);
            }

            let following = catch_up.following(schedule, next, now);
            if let Some(missed) =
                schedule.following(next, next).filter(|missed| Some(*missed) != following)
            {
                self.controls.skip(schedule, missed, now, SkipReason::Missed);
            }
            next = following?;
        }
    }

    /// Whether `time` has been decided. During a deploy, runtimes that spell a schedule differently each come to its times.
    fn knows(&self, time: Wall) -> bool {
        let last_skipped_ms = self.controls.skipped.last().map(|skipped| &skipped.last_ms);
        let mut decided = self.waiting_ms.iter().chain(&self.last_ms).chain(last_skipped_ms);
        decided.any(|time_ms| is_same(*time_ms, time.0))
    }

    /// Decides on the next start. `is_running` says whether the instance of `last_ms` has not ended; those of `backfilling_ms` have not.
    pub(crate) fn decide(&mut self, rules: Rules<'_>, is_running: bool) -> Step {
        let overlap = rules.policy.overlap;
        self.drop_overlapping(rules, is_running);
        let last_ms = self.last_ms;
        self.controls
            .requested_ms
            .take_if(|requested_ms| last_ms.is_some_and(|last| is_same(last, *requested_ms)));

        let Some(launch) = self.candidate() else { return Step::Wait(Vec::new()) };
        let mut obstacles: Vec<Wall> = self.backfilling_ms.iter().copied().map(Wall).collect();
        let running = if is_running { last_ms.map(Wall) } else { None };
        let may_start = match (overlap, running) {
            (Overlap::Allow, _) => {
                let concurrency =
                    self.controls.backfill.as_ref().map_or(1, |backfill| backfill.concurrency);
                !launch.is_backfill || obstacles.len() < concurrency as usize
            }
            // A backfill replaces nothing, and is never replaced: its times were asked for one by one.
            (Overlap::Replace, Some(running)) if !launch.is_backfill => {
                return Step::Replace(running);
            }
            _ => {
                obstacles.extend(running);
                obstacles.is_empty()
            }
        };
        if !may_start {
            return Step::Wait(obstacles);
        }

        if launch.is_backfill
            && let Some(backfill) = &mut self.controls.backfill
        {
            backfill.count_run();
        }
        self.controls.requested_ms.take_if(|time_ms| is_same(*time_ms, launch.time_ms));
        self.waiting_ms.retain(|time_ms| !is_same(*time_ms, launch.time_ms));
        self.starting = Some(launch);
        Step::Start(Wall(launch.time_ms))
    }

    /// Skips the waiting times that the policy has no room for. One of them may wait for the instance of a backfill.
    fn drop_overlapping(&mut self, rules: Rules<'_>, is_running: bool) {
        let count = self.waiting_ms.len();
        let dropped = match rules.policy.overlap {
            Overlap::Allow | Overlap::Queue => return,
            Overlap::Skip if is_running => 0..count,
            Overlap::Skip => count.min(1)..count,
            Overlap::Replace => 0..count.saturating_sub(1),
        };
        for time in self.waiting_ms.drain(dropped).map(Wall) {
            self.controls.skip(rules.schedule, time, time, SkipReason::Overlap);
        }
    }

    /// The start that is next in line. A pause holds back only the schedule's own times.
    pub(crate) fn candidate(&self) -> Option<Launch> {
        let scheduled_ms =
            if self.controls.paused().is_some() { None } else { self.waiting_ms.first() };
        match self.controls.requested_ms.or(scheduled_ms.copied()) {
            Some(time_ms) => Some(Launch { time_ms, is_backfill: false }),
            None => Some(Launch { time_ms: self.controls.backfill_time()?.0, is_backfill: true }),
        }
    }
}
