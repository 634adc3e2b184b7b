//! The times and data of reminders and timers, as clients write them and get them back.

use super::messages::ActorReminder;
use outrigger_jobs::{FailurePolicy, Job, JobError, NewJob, WrittenTimes, api::timed};
use outrigger_kernel::Wall;
use outrigger_resources::spellings::{Misspelt, duration};
use outrigger_server::{clock::rfc3339, errors::Fault};
use serde_json::value::RawValue;
use std::time::Duration;

/// The longest text of a time.
const TEXT_BYTES_MAX: usize = 256;

/// A reminder or a timer as it was sent. An empty text stands for none.
#[derive(Debug, Default)]
pub(super) struct Written {
    pub(super) due: String,
    pub(super) period: String,
    pub(super) ends: String,
    /// JSON.
    pub(super) data: Vec<u8>,
    pub(super) failure_policy: Option<FailurePolicy>,
}

/// Why the times of a reminder or a timer cannot be used.
#[derive(Debug, thiserror::Error)]
pub(super) enum TimesError {
    #[error("a time has at most {TEXT_BYTES_MAX} bytes")]
    TooLong,
    #[error("the ttl is negative")]
    NegativeTtl,
    /// The due time or the ttl is no time. Only the first sentence of the fault is shown.
    #[error("{}", .0.message().split(". ").next().unwrap_or_default())]
    Time(Fault),
    #[error("the period {period:?} cannot be used: the number of repetitions must be 1 or more")]
    Repetitions { period: String },
    #[error("the period {period:?} cannot be used: {source}")]
    Interval { period: String, source: Misspelt },
    #[error(transparent)]
    Job(#[from] JobError),
}

impl Written {
    pub(super) fn planned(self, now: Wall) -> Result<Job, TimesError> {
        if [&self.due, &self.period, &self.ends].iter().any(|text| text.len() > TEXT_BYTES_MAX) {
            return Err(TimesError::TooLong);
        }
        let non_empty = |text: String| Some(text).filter(|text| !text.is_empty());
        let (schedule, repeats) = schedule(self.period.trim())?;

        // Zero and minus one millisecond mean "never" to some SDKs.
        let is_never = |text: &String| {
            duration(text.trim_start_matches('-')).is_ok_and(|length| {
                length.is_zero() || text.starts_with('-') && length.as_millis() == 1
            })
        };
        let ends = non_empty(self.ends).filter(|text| !is_never(text));
        if ends.as_deref().is_some_and(is_zero_or_negative) {
            return Err(TimesError::NegativeTtl);
        }

        let due = non_empty(self.due).map(|due| {
            if due.starts_with('-') && is_zero_or_negative(&due) { "0s".to_owned() } else { due }
        });
        let times = timed(now, WrittenTimes { due, ends }).map_err(TimesError::Time)?;
        let is_cron = schedule.as_ref().is_some_and(|schedule| !schedule.starts_with("@every"));
        let due = times.due.or((!is_cron).then_some(now));

        // There is no call at the very end, unless it is the first.
        let ends =
            times.ends.map(|end| if Some(end) > due { Wall(end.0.saturating_sub(1)) } else { end });
        let new = NewJob {
            ends,
            schedule,
            repeats,
            due,
            data: self.data,
            is_json: true,
            failure_policy: self.failure_policy,
            ..times
        };
        Ok(Job::planned(new, now)?)
    }
}

fn is_zero_or_negative(text: &str) -> bool {
    duration(text.trim_start_matches('-')).is_ok_and(|time| time.is_zero() || text.starts_with('-'))
}

/// The schedule of a period, and the most calls.
fn schedule(period: &str) -> Result<(Option<String>, Option<u32>), TimesError> {
    let (repeats, interval) =
        match period.strip_prefix(['R', 'r']).and_then(|rest| rest.split_once('/')) {
            Some(("", interval)) => (None, interval),
            Some((count, interval)) => {
                let count = count.parse().ok().filter(|count: &u32| *count > 0);
                let count =
                    count.ok_or_else(|| TimesError::Repetitions { period: period.to_owned() })?;
                (Some(count), interval)
            }
            None => (None, period),
        };
    match duration(interval) {
        Ok(interval) if !interval.is_zero() || repeats.is_some() => {
            Ok((Some(format!("@every {}", shown(interval.max(Duration::from_millis(1))))), repeats))
        }
        Ok(_) => Ok((None, None)),
        Err(_) if interval.is_empty() || is_zero_or_negative(interval) => Ok((None, None)),
        Err(_) if interval.starts_with('@') || interval.split_whitespace().count() >= 5 => {
            Ok((Some(interval.to_owned()), repeats))
        }
        Err(source) => Err(TimesError::Interval { period: period.to_owned(), source }),
    }
}

/// A duration as Go prints it, to the millisecond.
fn shown(time: Duration) -> String {
    let all = time.as_secs();
    let millis = time.subsec_millis();
    let seconds = format!("{}.{millis:03}", all % 60);
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    match all {
        0 => format!("{millis}ms"),
        1..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m{seconds}s", all / 60),
        _ => format!("{}h{}m{seconds}s", all / 3_600, all / 60 % 60),
    }
}

/// The data of a reminder or a timer, if it has any.
pub(super) fn data(job: &Job) -> Option<&RawValue> {
    serde_json::from_slice(&job.data).ok()
}

pub(super) fn described((actor_type, id): (&str, &str), job: &Job) -> ActorReminder {
    ActorReminder {
        id: id.to_owned(),
        actor_type: actor_type.to_owned(),
        data: data(job).map(ToOwned::to_owned),
        due_time: job.written.as_ref().and_then(|written| written.due.clone()),
        period: Some(job.schedule.clone()).filter(|period| !period.is_empty()),
        ttl: (job.ends_ms > 0).then(|| rfc3339(Wall(job.ends_ms + 1))),
        ..ActorReminder::default()
    }
}

#[cfg(test)]
#[test]
fn times_as_the_sdks_write_them() {
    let planned = |due: &str, period: &str, ends: &str| {
        let written = Written {
            due: due.to_owned(),
            period: period.to_owned(),
            ends: ends.to_owned(),
            ..Written::default()
        };
        written
            .planned(Wall(1_000))
            .map_err(|error| error.to_string())
            .map(|job| (job.next_ms, job.schedule, job.repeats, job.ends_ms))
    };

    for (due, period, ends, (next, schedule, repeats, end)) in [
        ("", "", "", (1_000, "", 0, 0)),
        ("0h0m5s0ms0\u{3bc}s", "0h0m0s0ms", "0s", (6_000, "", 0, 0)),
        ("0.5s", "p1dt2h", "10s", (1_500, "@every 26h0m0s", 0, 11_499)),
        ("PT1S", "R5/PT90.5S", "", (2_000, "@every 1m30.5s", 5, 0)),
        ("1s", "-1ms", "", (2_000, "", 0, 0)),
        ("-1h59m58s0ms0\u{3bc}s", "", "-1ms", (1_000, "", 0, 0)),
        ("", "R3/PT0S", "", (1_000, "@every 1ms", 3, 0)),
        ("", "250ms", "", (1_000, "@every 250ms", 0, 0)),
        ("", "TZ=UTC 0 * * * * *", "", (60_000, "TZ=UTC 0 * * * * *", 0, 0)),
    ] {
        assert_eq!(planned(due, period, ends), Ok((next, schedule.to_owned(), repeats, end)));
    }
    assert!(planned("", "1s", "-5s").is_err());

    for (due, period, why) in [
        ("soon", "", "\"soon\" is not a time"),
        ("", "R0/PT1S", "repetitions"),
        ("", "P1M", "no fixed length"),
        ("", "5", "unit"),
    ] {
        assert!(planned(due, period, "").is_err_and(|error| error.contains(why)), "{due} {period}");
    }
}
