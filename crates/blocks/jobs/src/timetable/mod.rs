//! Which times of a recurring schedule are run. Jobs and the schedules of workflows both decide that here. Pure.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | [`CatchUp`] and [`Controls`]: missed times, pauses, and runs outside the schedule |
//! | `backfill.rs` | [`Backfill`]: the times of a range in the past |

mod backfill;
#[cfg(test)]
mod tests;

pub use backfill::{BACKFILL_TIMES_MAX, Backfill};

use outrigger_kernel::Wall;
use outrigger_resources::spellings::Schedule;
use std::{iter::successors, time::Duration};

/// The shortest window for catching up. No run begins at its very time.
const WINDOW_MIN: Duration = Duration::from_secs(1);
/// How many ranges of skipped times are remembered.
const SKIPS_KEPT: usize = 20;
/// How many times are counted when a range is skipped. Years of downtime must not take long.
const COUNTED_MAX: usize = 1_000;
/// The most that is kept of the reason for a pause.
const REASON_CHARS_MAX: usize = 500;
/// A run that is later than this many milliseconds counts as missed.
pub const MISSED_AFTER_MS: u64 = 30_000;

/// Which of the times that have passed without a run are made up for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum CatchUp {
    /// The first, which stands for the others.
    Once,
    /// Each one.
    All,
    /// Each one that is at most this late.
    Within(Duration),
    /// None that is more than [`MISSED_AFTER_MS`] late.
    Never,
}

impl CatchUp {
    /// The time to run after `due`, whose run has begun at `started`.
    #[must_use]
    pub fn following(self, schedule: &Schedule, due: Wall, started: Wall) -> Option<Wall> {
        match self {
            Self::All | Self::Within(_) => schedule.following(due, due),
            Self::Once | Self::Never => schedule.following(due, started),
        }
    }

    /// If it is too late at `now` for the time `due`, the latest time for which it is.
    #[must_use]
    pub fn too_late(self, due: Wall, now: Wall) -> Option<Wall> {
        let window = match self {
            Self::Once | Self::All => return None,
            Self::Within(window) => window.max(WINDOW_MIN),
            Self::Never => Duration::from_millis(MISSED_AFTER_MS),
        };
        (now.since(due) > window).then(|| Wall(now.minus(window).0.saturating_sub(1)))
    }
}

/// `time` without its milliseconds. Times are shown and named to the second.
#[must_use]
pub fn to_the_second(time: Wall) -> Wall {
    Wall(time.0 - time.0 % 1_000)
}

/// `first`, and the times of `schedule` that follow it.
pub fn times_from(schedule: &Schedule, first: Wall) -> impl Iterator<Item = Wall> {
    successors(Some(first), move |time| schedule.following(*time, *time))
}

/// What an operator tells a schedule.
#[derive(Clone, Debug, PartialEq, Eq)]
#[non_exhaustive]
pub enum Order {
    /// To skip its times from now on, for this reason.
    Pause(String),
    /// To run its times again.
    Resume,
    /// To run once, now.
    Run,
    /// To run these times.
    Backfill(Backfill),
    /// To run no more times of the backfill.
    CancelBackfill,
    /// To repeat nothing that may have run after the backup from which the store was just restored.
    Restore,
}

/// Why an [`Order`] is refused. Nothing has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum OrderError {
    /// The range of a backfill has no time of the schedule that has passed.
    #[error("the schedule has no time in that range, up to now")]
    NoTimes,
    /// It has too many.
    #[error("the schedule has more than {BACKFILL_TIMES_MAX} times in that range")]
    TooManyTimes,
    /// A backfill of another range is in progress.
    #[error("a backfill of another range is in progress")]
    Backfilling,
}

/// The stored effect of operators' orders on one schedule, and what it has skipped. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Controls {
    /// The current pause, or the last one.
    #[prost(message, optional, tag = "1")]
    pub pause: Option<Pause>,
    /// When a run outside the schedule was requested, until that run is done.
    #[prost(uint64, optional, tag = "2")]
    pub requested_ms: Option<u64>,
    /// The current backfill, or the last one.
    #[prost(message, optional, tag = "3")]
    pub backfill: Option<Backfill>,
    /// The latest ranges of times that were not run, the oldest first.
    #[prost(message, repeated, tag = "4")]
    pub skipped: Vec<Skipped>,
    /// When the store was last restored. A window for catching up does not reach back further.
    #[prost(uint64, optional, tag = "5")]
    pub restored_ms: Option<u64>,
}

/// A period whose times are skipped.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Pause {
    /// Its beginning.
    #[prost(uint64, tag = "1")]
    pub since_ms: u64,
    /// Its end; `None` while it lasts.
    #[prost(uint64, optional, tag = "2")]
    pub until_ms: Option<u64>,
    /// What the operator has said.
    #[prost(string, tag = "3")]
    pub reason: String,
}

/// Consecutive times that were not run, for one reason.
#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Skipped {
    /// The first of them.
    #[prost(uint64, tag = "1")]
    pub first_ms: u64,
    /// The last of them. If they were not counted, a time before the next one that was not skipped.
    #[prost(uint64, tag = "2")]
    pub last_ms: u64,
    /// Their number; `None` if they were too many to count.
    #[prost(uint64, optional, tag = "3")]
    pub count: Option<u64>,
    /// Why they were not run.
    #[prost(enumeration = "SkipReason", tag = "4")]
    pub reason: i32,
}

/// Why a time was not run.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
#[non_exhaustive]
pub enum SkipReason {
    /// It was too late for it.
    Missed = 0,
    /// The schedule was paused.
    Paused = 1,
    /// Another run was in its way.
    Overlap = 2,
    /// It may have been run after the backup that was restored.
    Restored = 3,
}

impl Controls {
    /// The pause that is in force.
    #[must_use]
    pub fn paused(&self) -> Option<&Pause> {
        self.pause.as_ref().filter(|pause| pause.until_ms.is_none())
    }

    /// The time that the backfill runs next, if one is in progress.
    #[must_use]
    pub fn backfill_time(&self) -> Option<Wall> {
        self.backfill.as_ref()?.next_ms.map(Wall)
    }

    /// Carries out `order`. Repeating an order whose effect lasts changes nothing.
    ///
    /// # Errors
    /// [`OrderError::Backfilling`].
    pub fn obey(&mut self, order: &Order, now: Wall) -> Result<(), OrderError> {
        match order {
            Order::Pause(_) if self.paused().is_some() => {}
            Order::Pause(reason) => {
                let reason = reason.chars().take(REASON_CHARS_MAX).collect();
                self.pause = Some(Pause { since_ms: now.0, until_ms: None, reason });
            }
            Order::Resume => {
                if let Some(pause) = &mut self.pause {
                    pause.until_ms.get_or_insert(now.0);
                }
            }
            Order::Run => {
                self.requested_ms.get_or_insert(now.0);
            }
            Order::Backfill(new) => match &self.backfill {
                Some(current) if current.next_ms.is_some() => {
                    if (current.first_ms, current.last_ms) != (new.first_ms, new.last_ms) {
                        return Err(OrderError::Backfilling);
                    }
                }
                _ => self.backfill = Some(new.clone()),
            },
            Order::CancelBackfill => {
                if let Some(backfill) = &mut self.backfill {
                    backfill.next_ms = None;
                }
            }
            Order::Restore => {
                self.obey(&Order::CancelBackfill, now)?;
                self.requested_ms = None;
                self.restored_ms = Some(now.0);
            }
        }
        Ok(())
    }

    /// The first time from `next` on that is to run, which may be after `now`; `None` if the schedule has no more. The times
    /// before it fall into a pause, precede a restore or are too late, and are recorded as skipped.
    pub fn first_to_run(
        &mut self,
        schedule: &Schedule,
        catch_up: CatchUp,
        mut next: Wall,
        now: Wall,
    ) -> Option<Wall> {
        // A schedule without a pause has no time after any other.
        while next <= now && !schedule.has_no_pause() {
            let (reason, last) = if let Some(end) = self.end_of_pause_at(next) {
                (SkipReason::Paused, end.min(now))
            } else if let (CatchUp::Within(_), Some(restored_ms)) = (catch_up, self.restored_ms)
                && next.0 <= restored_ms
            {
                (SkipReason::Restored, Wall(restored_ms).min(now))
            } else if let Some(latest) = catch_up.too_late(next, now) {
                (SkipReason::Missed, latest)
            } else {
                break;
            };
            self.skip(schedule, next, last, reason);
            next = schedule.following(next, last)?;
        }
        Some(next)
    }

    fn end_of_pause_at(&self, time: Wall) -> Option<Wall> {
        let pause = self.pause.as_ref()?;
        let until_ms = pause.until_ms.unwrap_or(u64::MAX);
        (pause.since_ms..=until_ms).contains(&time.0).then_some(Wall(until_ms))
    }

    /// Records that the time `first`, and those that follow it up to `until`, are not run.
    pub fn skip(&mut self, schedule: &Schedule, first: Wall, until: Wall, reason: SkipReason) {
        let times = times_from(schedule, first).take_while(|time| *time <= until);
        let times: Vec<Wall> = times.take(COUNTED_MAX + 1).collect();
        let Some(last) = times.last() else { return };

        let count = (times.len() <= COUNTED_MAX).then_some(times.len() as u64);
        let last_ms = if count.is_some() { last.0 } else { until.0 };
        let is_continued = |skipped: &Skipped| {
            skipped.reason() == reason
                && schedule.following(Wall(skipped.first_ms), Wall(skipped.last_ms)) == Some(first)
        };
        let mut skipped = Skipped { first_ms: first.0, last_ms, count, reason: reason.into() };
        if let Some(earlier) = self.skipped.pop_if(|skipped| is_continued(skipped)) {
            skipped.first_ms = earlier.first_ms;
            skipped.count = earlier.count.zip(count).map(|(earlier, new)| earlier + new);
        }
        self.remember(skipped);
    }

    /// Records that these times, the oldest first, are not run.
    pub fn skip_each(&mut self, times_ms: &[u64], reason: SkipReason) {
        if let (Some(&first_ms), Some(&last_ms)) = (times_ms.first(), times_ms.last()) {
            let count = Some(times_ms.len() as u64);
            self.remember(Skipped { first_ms, last_ms, count, reason: reason.into() });
        }
    }

    fn remember(&mut self, skipped: Skipped) {
        self.skipped.push(skipped);
        if self.skipped.len() > SKIPS_KEPT {
            self.skipped.remove(0);
        }
    }
}
