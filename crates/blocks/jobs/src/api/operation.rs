//! Job operations shared by HTTP and gRPC: finding the app's scheduler, parsing times, mapping errors.

use super::codes;
use crate::{
    operations::{JobError, NewJob},
    store::Jobs,
    tables::{Job, WrittenTimes},
};
use http::StatusCode;
use jiff::{Span, Timestamp, tz::TimeZone};
use outrigger_kernel::Wall;
use outrigger_resources::spellings;
use outrigger_server::{
    Host,
    clock::{instant, rfc3339},
    errors::Fault,
};
use tonic::Code;

/// The app's jobs.
pub(super) fn find(host: &Host) -> Result<&Jobs, Fault> {
    host.part().get().ok_or_else(|| Fault::new(&codes::JOB_SCHEDULE, "there is no store for jobs"))
}

pub(super) fn fault(error: &JobError) -> Fault {
    let fault_of = |entry| Fault::new(entry, error.to_string());
    match error {
        JobError::Name(_) => fault_of(&codes::JOB_NAME),
        JobError::Never | JobError::EndsTooEarly | JobError::Schedule { .. } => {
            fault_of(&codes::JOB_TIME)
        }
        JobError::Exists(_) => {
            fault_of(&codes::JOB_SCHEDULE).status(StatusCode::CONFLICT, Code::AlreadyExists)
        }
        JobError::NotFound(_) => fault_of(&codes::JOB_NOT_FOUND),
        JobError::Store(failure) => fault_of(&codes::JOB_SCHEDULE).of_store_or_unavailable(failure),
    }
}

/// A job that has only its times. A `ttl` that is a duration counts from the first call.
///
/// # Errors
/// If a time cannot be read.
pub fn timed(now: Wall, written: WrittenTimes) -> Result<NewJob, Fault> {
    let due = written.due.as_deref().map(|text| parse_time(now, text)).transpose()?;
    let start = due.unwrap_or(now).max(now);
    let ends = written.ends.as_deref().map(|text| parse_time(start, text)).transpose()?;
    Ok(NewJob { due, ends, written: Some(written), ..NewJob::default() })
}

/// The `dueTime` and `ttl` of a job as they were written, or else as instants.
pub(super) fn written_times(job: &Job) -> WrittenTimes {
    job.written.clone().unwrap_or_else(|| WrittenTimes {
        due: Some(rfc3339(Wall(job.next_ms))),
        ends: (job.ends_ms > 0).then(|| rfc3339(Wall(job.ends_ms))),
    })
}

/// Parses a time: an instant, or a duration from `start`.
fn parse_time(start: Wall, text: &str) -> Result<Wall, Fault> {
    let after_duration = || {
        let wait = u64::try_from(spellings::duration(text).ok()?.as_millis()).ok()?;
        Some(Wall(start.0.saturating_add(wait)))
    };
    // Months, years and negative durations.
    let after_span = || {
        let start = Timestamp::from_millisecond(i64::try_from(start.0).ok()?).ok()?;
        let time =
            start.to_zoned_datetime(TimeZone::UTC).checked_add(text.parse::<Span>().ok()?).ok()?;
        Some(Wall(u64::try_from(time.timestamp().as_millisecond()).unwrap_or(0)))
    };

    // A time of day, such as 08:30:00, would pass for a span.
    let after_span = || if text.contains(':') { None } else { after_span() };
    instant(text).or_else(after_duration).or_else(after_span).ok_or_else(|| {
        let wanted =
            "a time such as 2026-01-31T12:00:00Z, or how long it is until then, such as 1h30m";
        Fault::new(&codes::JOB_TIME, format!("{text:?} is not {wanted}"))
    })
}

#[cfg(test)]
#[test]
fn times_as_clients_write_them() {
    let times = |due: &str, ends: &str| {
        let written = WrittenTimes { due: Some(due.into()), ends: Some(ends.into()) };
        let job = timed(instant("2027-01-31T00:00:00Z")?, written).ok()?;
        Some(format!("{} {}", rfc3339(job.due?), rfc3339(job.ends?)))
    };
    for (due, ends, expected) in [
        ("1h", "10s", "2027-01-31T01:00:00Z 2027-01-31T01:00:10Z"),
        ("-1s", "PT5S", "2027-01-30T23:59:59Z 2027-01-31T00:00:05Z"),
        ("0", "9999-12-31T23:59:59Z", "2027-01-31T00:00:00Z 9999-12-30T22:00:00.999Z"),
        ("P1M", "P1Y", "2027-02-28T00:00:00Z 2028-02-28T00:00:00Z"),
        ("0", "2027-03-01T01:00:00+01:00", "2027-01-31T00:00:00Z 2027-03-01T00:00:00Z"),
    ] {
        assert_eq!(times(due, ends).as_deref(), Some(expected));
    }

    for wrong in ["", "5", "08:30:00", "R4/PT1S", "P99999Y", "9999999999999999999h", "2027-01-01"] {
        assert_eq!(times(wrong, "1s"), None, "{wrong}");
    }
}
