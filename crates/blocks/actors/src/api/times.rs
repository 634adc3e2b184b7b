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
/// The fewest fields of a cron expression.
const CRON_FIELDS_MIN: usize = 5;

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

/// How a reminder or a timer repeats. By default it does not.
#[derive(Default)]
struct Period {
    /// In the form that jobs have.
    schedule: Option<String>,
    /// The most calls.
    repeats: Option<u32>,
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
        let Period { schedule, repeats } = parse_period(self.period.trim())?;

        let ends = if self.ends.is_empty() || means_never(&self.ends) {
            None
        } else if is_zero_or_negative(&self.ends) {
            return Err(TimesError::NegativeTtl);
        } else {
            Some(self.ends)
        };
        let due = if self.due.is_empty() {
            None
        } else if self.due.starts_with('-') && is_zero_or_negative(&self.due) {
            Some("0s".to_owned())
        } else {
            Some(self.due)
        };
        let times = timed(now, WrittenTimes { due, ends }).map_err(TimesError::Time)?;

        // Without a due time, a cron expression gives the first call. Anything else is due at once.
        let is_cron = schedule.as_ref().is_some_and(|schedule| !schedule.starts_with("@every"));
        let due = if is_cron { times.due } else { times.due.or(Some(now)) };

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

/// Zero and minus one millisecond mean "never" to some SDKs.
fn means_never(text: &str) -> bool {
    let Ok(length) = duration(text.trim_start_matches('-')) else { return false };
    length.is_zero() || (text.starts_with('-') && length.as_millis() == 1)
}

fn is_zero_or_negative(text: &str) -> bool {
    duration(text.trim_start_matches('-')).is_ok_and(|time| time.is_zero() || text.starts_with('-'))
}

/// Reads a duration or a cron expression, which may follow the repetitions of ISO 8601, as in `R5/PT10S`.
fn parse_period(period: &str) -> Result<Period, TimesError> {
    let repetitions = period.strip_prefix(['R', 'r']).and_then(|rest| rest.split_once('/'));
    let (repeats, interval) = match repetitions {
        None => (None, period),
        Some(("", interval)) => (None, interval),
        Some((count, interval)) => match count.parse::<u32>() {
            Ok(count) if count > 0 => (Some(count), interval),
            _ => return Err(TimesError::Repetitions { period: period.to_owned() }),
        },
    };

    match duration(interval) {
        // An interval of zero means no period, unless it has a number of repetitions.
        Ok(interval) if interval.is_zero() && repeats.is_none() => Ok(Period::default()),
        Ok(interval) => {
            let interval = go_duration(interval.max(Duration::from_millis(1)));
            Ok(Period { schedule: Some(format!("@every {interval}")), repeats })
        }
        Err(_) if interval.is_empty() || is_zero_or_negative(interval) => Ok(Period::default()),
        // Only its form is recognised here. It is checked when the job is planned.
        Err(_)
            if interval.starts_with('@')
                || interval.split_whitespace().count() >= CRON_FIELDS_MIN =>
        {
            Ok(Period { schedule: Some(interval.to_owned()), repeats })
        }
        Err(source) => Err(TimesError::Interval { period: period.to_owned(), source }),
    }
}

/// A duration as Go prints it, to the millisecond.
fn go_duration(time: Duration) -> String {
    let whole_seconds = time.as_secs();
    let millis = time.subsec_millis();
    let seconds = format!("{}.{millis:03}", whole_seconds % 60);
    let seconds = seconds.trim_end_matches('0').trim_end_matches('.');
    match whole_seconds {
        0 => format!("{millis}ms"),
        1..60 => format!("{seconds}s"),
        60..3_600 => format!("{}m{seconds}s", whole_seconds / 60),
        _ => format!("{}h{}m{seconds}s", whole_seconds / 3_600, whole_seconds / 60 % 60),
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
        // `Written::planned` takes a millisecond off an end that is after the due time.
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
