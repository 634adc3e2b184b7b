//! The times of a schedule in a range that has passed, and how far they have been run.

use super::{OrderError, times_from, to_the_second};
use outrigger_kernel::Wall;
use outrigger_resources::spellings::Schedule;
use std::ops::RangeInclusive;

/// The most times that one backfill runs: more than a year of an hourly schedule.
pub const BACKFILL_TIMES_MAX: usize = 10_000;

/// A stored backfill. Times are milliseconds since 1970.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Backfill {
    /// The schedule as it was when the backfill was ordered, so that a deploy does not change its times.
    #[prost(string, tag = "1")]
    pub schedule: String,
    /// Its first time.
    #[prost(uint64, tag = "2")]
    pub first_ms: u64,
    /// Its last time.
    #[prost(uint64, tag = "3")]
    pub last_ms: u64,
    /// The time that it runs next; `None` once it has ended or was cancelled.
    #[prost(uint64, optional, tag = "4")]
    pub next_ms: Option<u64>,
    /// The number of its times.
    #[prost(uint32, tag = "5")]
    pub times: u32,
    /// How many of them it has run.
    #[prost(uint32, tag = "6")]
    pub run: u32,
    /// How many it has left out, since they had been run before.
    #[prost(uint32, tag = "7")]
    pub existing: u32,
    /// How many of its runs may be unfinished at once.
    #[prost(uint32, tag = "8")]
    pub concurrency: u32,
}

impl Backfill {
    /// A backfill of the times in `range`, whose ends count to the second. `known` is any time of the schedule: an interval has
    /// no times of its own, so it is counted back from there.
    ///
    /// # Errors
    /// If the range has no times, or too many.
    pub fn plan(
        text: &str,
        known: Wall,
        range: &RangeInclusive<Wall>,
        concurrency: u32,
    ) -> Result<Self, OrderError> {
        let schedule = Schedule::parse(text).map_err(|_| OrderError::NoTimes)?;
        let first = first_since(&schedule, known, to_the_second(*range.start()));
        let first = first.ok_or(OrderError::NoTimes)?;
        let times = times_from(&schedule, first);
        let times = times.take_while(|time| to_the_second(*time) <= *range.end());
        let times: Vec<Wall> = times.take(BACKFILL_TIMES_MAX + 1).collect();
        if times.len() > BACKFILL_TIMES_MAX {
            return Err(OrderError::TooManyTimes);
        }

        Ok(Self {
            schedule: text.to_owned(),
            first_ms: first.0,
            last_ms: times.last().ok_or(OrderError::NoTimes)?.0,
            next_ms: Some(first.0),
            times: times.len() as u32,
            run: 0,
            existing: 0,
            concurrency,
        })
    }

    /// Goes on to its next time, after running the current one.
    pub fn count_run(&mut self) {
        self.run += 1;
        self.advance();
    }

    /// Goes on to its next time, since the current one has been run before.
    pub fn count_existing(&mut self) {
        self.existing += 1;
        self.advance();
    }

    fn advance(&mut self) {
        let following = |time| Schedule::parse(&self.schedule).ok()?.following(time, time);
        let next = self.next_ms.map(Wall).and_then(following);
        self.next_ms = next.map(|next| next.0).filter(|next_ms| *next_ms <= self.last_ms);
    }
}

/// The first time of `schedule` that is not before `since`.
fn first_since(schedule: &Schedule, known: Wall, since: Wall) -> Option<Wall> {
    let Schedule::Every(interval) = schedule else {
        return schedule.after(Wall(since.0.saturating_sub(1)));
    };
    let interval_ms = i128::try_from(interval.as_millis()).ok()?;
    let offset = (i128::from(known.0) - i128::from(since.0)).checked_rem_euclid(interval_ms)?;
    Some(Wall(since.0.saturating_add(u64::try_from(offset).ok()?)))
}
