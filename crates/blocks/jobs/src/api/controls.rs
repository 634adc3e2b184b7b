//! The requests, responses and errors about [`Controls`], which the schedules of jobs and of workflows share.

use super::codes;
use crate::timetable::{Backfill, Controls, OrderError, SkipReason, Skipped, to_the_second};
use jiff::{civil::Date, tz::TimeZone};
use outrigger_kernel::{Wall, World};
use outrigger_resources::spellings::Schedule;
use outrigger_server::{
    any_case,
    clock::{past, rfc3339},
    errors::{Fault, malformed},
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::ops::RangeInclusive;

/// How many next times of a schedule are shown.
pub const NEXT_TIMES: usize = 5;
/// The status of a backfill in the response to a dry run.
pub(crate) const PLANNED: &str = "planned";
/// The length of a date without a time of day.
const DATE_BYTES: usize = "2027-01-31".len();

any_case! {
    /// The range of a backfill. Both ends are included.
    BackfillBody<'a> besides [] {
        /// Its beginning, which is required: a timestamp, a date in the schedule's time zone, or how long ago, such as `48h`.
        since: String = "since",
        /// Its end, in the same forms; by default now. A date includes the whole day.
        until: String = "until",
        /// How many of its instances may be unfinished at once, if they may overlap; by default 10. A job makes one call at a time.
        concurrency: u32 = "concurrency",
        /// With `true`, nothing is started, and the response has the backfill with the status `planned`.
        dry_run: bool = "dryRun",
    }
}

/// What operators have done to a schedule, and what it has skipped.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[non_exhaustive]
pub struct ScheduleControls {
    /// Since when it is paused. Absent if it is not.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub paused_since: Option<String>,
    /// The note of the operator who has paused it.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub pause_reason: Option<String>,
    /// When a run was requested that still waits.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub run_requested_at: Option<String>,
    /// The current backfill, or the last one.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub backfill: Option<BackfillProgress>,
    /// The latest times that were not run, the newest first.
    pub skipped: Vec<SkippedTimes>,
}

/// How far a backfill is.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct BackfillProgress {
    /// `running`, `done` or `cancelled`; `planned` in the response to a dry run.
    pub status: String,
    /// Its first time.
    pub first: String,
    /// Its last time.
    pub last: String,
    /// The number of its times.
    pub times: u32,
    /// For how many of them it has started an instance, or called the job.
    pub run: u32,
    /// How many had their instance already.
    pub existing: u32,
}

/// Consecutive times of a schedule that were not run.
#[derive(Debug, Serialize, Deserialize, JsonSchema)]
#[non_exhaustive]
pub struct SkippedTimes {
    /// The beginning of their range.
    pub since: String,
    /// Its end.
    pub until: String,
    /// Their number. Absent if they were too many to count.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub count: Option<u64>,
    /// `paused`, `overlap`, `restored`, or `missed` if it was too late for them.
    pub reason: String,
}

/// A time of a schedule as it is shown.
#[must_use]
pub fn shown_time(time: Wall) -> String {
    rfc3339(to_the_second(time))
}

impl From<&Controls> for ScheduleControls {
    fn from(controls: &Controls) -> Self {
        let pause = controls.paused();
        Self {
            paused_since: pause.map(|pause| shown_time(Wall(pause.since_ms))),
            pause_reason: pause
                .map(|pause| pause.reason.clone())
                .filter(|reason| !reason.is_empty()),
            run_requested_at: controls.requested_ms.map(Wall).map(shown_time),
            backfill: controls.backfill.as_ref().map(progress),
            skipped: controls.skipped.iter().rev().map(skipped_times).collect(),
        }
    }
}

impl ScheduleControls {
    /// Shows `backfill` as the result of a dry run.
    pub fn show_plan(&mut self, backfill: &Backfill) {
        self.backfill = Some(BackfillProgress { status: PLANNED.to_owned(), ..progress(backfill) });
    }
}

fn progress(backfill: &Backfill) -> BackfillProgress {
    let status = match backfill.next_ms {
        Some(_) => "running",
        None if backfill.run + backfill.existing < backfill.times => "cancelled",
        None => "done",
    };
    BackfillProgress {
        status: status.to_owned(),
        first: shown_time(Wall(backfill.first_ms)),
        last: shown_time(Wall(backfill.last_ms)),
        times: backfill.times,
        run: backfill.run,
        existing: backfill.existing,
    }
}

fn skipped_times(skipped: &Skipped) -> SkippedTimes {
    let reason = match skipped.reason() {
        SkipReason::Missed => "missed",
        SkipReason::Paused => "paused",
        SkipReason::Overlap => "overlap",
        SkipReason::Restored => "restored",
    };
    SkippedTimes {
        since: shown_time(Wall(skipped.first_ms)),
        until: shown_time(Wall(skipped.last_ms)),
        count: skipped.count,
        reason: reason.to_owned(),
    }
}

impl BackfillBody<'_> {
    /// The range that it names for `schedule`, up to now.
    ///
    /// # Errors
    /// If a time is missing or cannot be read.
    pub fn range(&self, world: &dyn World, schedule: &str) -> Result<RangeInclusive<Wall>, Fault> {
        let zone = match Schedule::parse(schedule) {
            Ok(Schedule::At(_, zone)) => zone,
            _ => TimeZone::system(),
        };
        let read = |text: &str| match day(text, &zone) {
            Some(day) => Ok(day),
            None => past(world, text).map(|time| time..=time),
        };
        let since = self.since.as_deref().ok_or_else(|| malformed("a backfill needs `since`"))?;
        let until = self.until.as_deref().map(read).transpose()?;
        let now = world.wall();
        Ok(*read(since)?.start()..=until.map_or(now, |until| now.min(*until.end())))
    }
}

/// The day in `zone`, if `text` is a date.
fn day(text: &str, zone: &TimeZone) -> Option<RangeInclusive<Wall>> {
    let date: Date = Some(text.trim()).filter(|date| date.len() == DATE_BYTES)?.parse().ok()?;
    let start_ms = |date: Date| {
        let start = date.to_zoned_datetime(zone.clone()).ok()?.timestamp();
        Some(u64::try_from(start.as_millisecond()).unwrap_or(0))
    };
    Some(Wall(start_ms(date)?)..=Wall(start_ms(date.tomorrow().ok()?)?.saturating_sub(1)))
}

/// The fault for an order that is refused.
#[must_use]
pub fn refusal(error: OrderError) -> Fault {
    let entry = match error {
        OrderError::NoTimes | OrderError::TooManyTimes => &codes::BACKFILL_RANGE,
        OrderError::Backfilling => &codes::BACKFILL_IN_PROGRESS,
    };
    Fault::new(entry, error.to_string())
}

#[cfg(test)]
#[test]
fn a_date_is_a_whole_day_in_the_zone_of_the_schedule() {
    let day = day("2027-03-28", &TimeZone::get("Europe/Berlin").unwrap()).unwrap();
    assert_eq!(rfc3339(*day.start()), "2027-03-27T23:00:00Z");
    assert_eq!(rfc3339(*day.end()), "2027-03-28T21:59:59.999Z");
}
