//! Recurring schedules in cron notation.
//!
//! | written | means |
//! |---|---|
//! | `30 8 * * 1-5` | at minute, hour, day of month, month and day of week |
//! | `*/15 * * * * *` | the same with seconds in front |
//! | `@hourly`, `@daily`, `@midnight`, `@weekly`, `@monthly`, `@yearly` | at the beginning of each |
//! | `@every 1h30m` | again and again after that time |
//! | `CRON_TZ=Asia/Tokyo 0 6 * * *` | in another time zone |

use super::duration;
use croner::{Cron, errors::CronError, parser::CronParser};
use jiff::{Timestamp, ZonedDateTime, tz::TimeZone};
use outrigger_kernel::Wall;
use std::{fmt, time::Duration};

/// A recurring schedule.
#[derive(Clone)]
pub enum Schedule {
    /// At a fixed interval.
    Every(Duration),
    /// At the times of a cron expression, in a time zone.
    At(Box<Cron>, TimeZone),
}

/// Why a text is not a [`Schedule`].
#[derive(Debug, thiserror::Error)]
#[non_exhaustive]
pub enum ScheduleError {
    /// It has only a time zone.
    #[error("there is no schedule after the time zone")]
    OnlyZone,
    /// Its time zone is not known on this machine.
    #[error(transparent)]
    Zone(jiff::Error),
    /// It is an interval with a time zone.
    #[error("@every is an interval, so it takes no time zone")]
    IntervalWithZone,
    /// Its interval is not a duration.
    #[error("@every takes a time such as 30s or 1h30m")]
    Interval,
    /// It has too few or too many fields.
    #[error("it has five fields, or six with seconds in front")]
    FieldCount,
    /// A range goes downwards, or beyond its field.
    #[error("a range goes upwards, within the values of its field: write 22-23,0-2 for 22-2")]
    Range,
    /// A field cannot be read.
    #[error(transparent)]
    Field(CronError),
    /// It matches no time of the day.
    #[error("its seconds, minutes or hours have no value")]
    NoTime,
}

impl Schedule {
    /// Parses a schedule; without a time zone it uses the machine's.
    ///
    /// # Errors
    /// See [`ScheduleError`].
    pub fn parse(text: &str) -> Result<Self, ScheduleError> {
        let text = text.trim();
        let zoned = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ="));
        let (zone, text) = match zoned {
            None => (TimeZone::system(), text),
            Some(zoned) => {
                let parts = zoned.split_once(char::is_whitespace);
                let (name, text) = parts.ok_or(ScheduleError::OnlyZone)?;
                (TimeZone::get(name).map_err(ScheduleError::Zone)?, text.trim())
            }
        };

        if let Some(interval) = text.strip_prefix("@every ") {
            if zoned.is_some() {
                return Err(ScheduleError::IntervalWithZone);
            }
            return duration(interval).map(Self::Every).map_err(|_| ScheduleError::Interval);
        }

        let text = if text.eq_ignore_ascii_case("@midnight") { "@daily" } else { text };
        let named = text.starts_with('@');
        if !named && !(5..=6).contains(&text.split_whitespace().count()) {
            return Err(ScheduleError::FieldCount);
        }

        let parser = CronParser::builder().sloppy_ranges(true).build();
        let parse = |fields: &[String]| {
            parser.parse(&fields.join(" ")).map_err(|error| match error {
                CronError::ComponentError(why) if why.starts_with("Range out of bounds") => {
                    ScheduleError::Range
                }
                error => ScheduleError::Field(error),
            })
        };
        let mut fields = plain_fields(text);
        // The other entries of a list with `*` must be valid too.
        parse(&fields)?;

        // Only `*` as a day of the month or week leaves the choice of days to the other field.
        let is_any = |field: &&mut String| field.split(',').any(|entry| entry == "*/1");
        fields.iter_mut().filter(is_any).for_each(|field| "*".clone_into(field));
        let cron = parse(&fields)?;

        // The parser accepts a field that matches nothing, and then searches for its time without end.
        let matches_any = |end, matches: &dyn Fn(u32) -> bool| (0..end).any(matches);
        let pattern = &cron.pattern;
        if !matches_any(60, &|second| pattern.second_match(second).unwrap_or_default())
            || !matches_any(60, &|minute| pattern.minute_match(minute).unwrap_or_default())
            || !matches_any(24, &|hour| pattern.hour_match(hour).unwrap_or_default())
        {
            return Err(ScheduleError::NoTime);
        }
        Ok(Self::At(Box::new(cron), zone))
    }

    /// The first time after `now`; `None` if there is none.
    #[must_use]
    pub fn after(&self, now: Wall) -> Option<Wall> {
        match self {
            Self::Every(interval) => {
                Some(Wall(now.0.saturating_add(u64::try_from(interval.as_millis()).ok()?)))
            }
            Self::At(cron, zone) => {
                let now = Timestamp::from_millisecond(i64::try_from(now.0).ok()?).ok()?;
                let next: ZonedDateTime =
                    cron.find_next_occurrence(&now.to_zoned_datetime(zone.clone()), false).ok()?;
                u64::try_from(next.timestamp().as_millisecond()).ok().map(Wall)
            }
        }
    }

    /// The first time after `now` that follows `previous`. An interval counts from `previous`, so that it does not drift.
    #[must_use]
    pub fn following(&self, previous: Wall, now: Wall) -> Option<Wall> {
        let now = now.max(previous);
        let Self::Every(interval) = self else { return self.after(now) };
        let late = (now.0 - previous.0).checked_rem(u64::try_from(interval.as_millis()).ok()?);
        self.after(Wall(now.0 - late.unwrap_or(0)))
    }

    /// Whether it is always due, as `@every 0s` is.
    #[must_use]
    pub fn has_no_pause(&self) -> bool {
        matches!(self, Self::Every(interval) if interval.as_millis() == 0)
    }

    /// The IANA name of the schedule's time zone, or `Local`.
    #[must_use]
    pub fn zone(&self) -> &str {
        match self {
            Self::At(_, zone) => zone.iana_name().unwrap_or("Local"),
            Self::Every(_) => "Local",
        }
    }
}

/// The fields of a schedule, with what cron libraries read in different ways spelled out. `?` and `*` become `*/1`, which
/// may stand in a list. A stray comma is dropped. And `1/2` as a day of the week ends on Saturday.
fn plain_fields(text: &str) -> Vec<String> {
    let plain = |field: &str| {
        let entries = field.split(',').filter(|entry| !entry.is_empty());
        let entries = Vec::from_iter(entries.map(|entry| if entry == "*" { "*/1" } else { entry }));
        // A field of commas stays, so that it is refused and the next does not take its place.
        if entries.is_empty() { field.to_owned() } else { entries.join(",") }
    };
    let mut fields: Vec<String> = text.replace('?', "*").split_whitespace().map(plain).collect();
    let until_saturday = |days: &str| match days.split_once('/') {
        Some((first, step)) if !first.contains(['*', '-', '7']) && !first.is_empty() => {
            format!("{first}-6/{step}")
        }
        _ => days.to_owned(),
    };
    if let Some(week) = fields.last_mut() {
        *week = week.split(',').map(until_saturday).collect::<Vec<_>>().join(",");
    }
    fields
}

impl fmt::Debug for Schedule {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Every(interval) => write!(f, "every {interval:?}"),
            Self::At(cron, _) => f.write_str(cron.as_str()),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::Schedule;
    use jiff::Timestamp;
    use outrigger_kernel::Wall;

    /// The next `count` times of a schedule, each found from a moment after the one before.
    fn times(text: &str, from: &str, count: usize) -> Vec<String> {
        let schedule = Schedule::parse(text).unwrap();
        let from = Wall(from.parse::<Timestamp>().unwrap().as_millisecond().cast_unsigned());
        let next = |time: &Wall| schedule.following(*time, Wall(time.0 + 7));
        let times = std::iter::successors(next(&from), next).take(count);
        let time = |time: Wall| Timestamp::from_millisecond(time.0.cast_signed()).unwrap();
        times.map(|at| time(at).strftime("%m-%d %H:%M:%S%.f").to_string()).collect()
    }

    #[test]
    fn a_change_of_the_clocks_neither_skips_nor_repeats_a_time_of_day() {
        let berlin = |text, from| times(&format!("TZ=Europe/Berlin {text}"), from, 3);
        let spring = "2027-03-27T23:45:00Z";
        let autumn = "2027-10-30T23:45:00Z";
        let nightly = "30 2 * * *";
        assert_eq!(berlin(nightly, spring), ["03-28 01:00:00", "03-29 00:30:00", "03-30 00:30:00"]);
        assert_eq!(berlin(nightly, autumn), ["10-31 00:30:00", "11-01 01:30:00", "11-02 01:30:00"]);
        assert_eq!(
            berlin("@hourly", spring),
            ["03-28 00:00:00", "03-28 01:00:00", "03-28 02:00:00"]
        );
        assert_eq!(
            berlin("@hourly", autumn),
            ["10-31 00:00:00", "10-31 01:00:00", "10-31 02:00:00"]
        );

        // That day has no midnight.
        let santiago = times("TZ=America/Santiago @daily", "2025-09-06T12:00:00Z", 2);
        assert_eq!(santiago, ["09-07 04:00:00", "09-08 03:00:00"]);
    }

    #[test]
    fn rare_and_impossible_dates() {
        let from = "2027-01-01T00:00:00Z";
        assert_eq!(times("TZ=UTC 0 0 29 2 *", from, 2), ["02-29 00:00:00"; 2]);
        assert_eq!(times("TZ=UTC 0 0 31 * *", from, 2), ["01-31 00:00:00", "03-31 00:00:00"]);
        assert_eq!(times("TZ=UTC 0 0 30 2 *", from, 1), [""; 0]);
    }

    #[test]
    fn an_interval_keeps_its_phase() {
        let next = |text, now| Schedule::parse(text).unwrap().following(Wall(100), Wall(now));
        for (now, expected) in [(0, 2_100), (100, 2_100), (1_100, 2_100), (8_100, 10_100)] {
            assert_eq!(next("@every 2s", now), Some(Wall(expected)));
        }
        assert_eq!(next("@every 0s", 500), Some(Wall(500)));
    }

    #[test]
    fn schedules_as_people_write_them() {
        let next = |text: &str, from: &str| {
            let from = from.parse::<Timestamp>().unwrap().as_millisecond();
            let next = Schedule::parse(text).unwrap().after(Wall(from.cast_unsigned())).unwrap();
            Timestamp::from_millisecond(next.0.cast_signed()).unwrap().to_string()
        };
        let from = "2026-12-24T03:41:39Z";
        for (text, expected) in [
            ("TZ=UTC 30 8 * * 1-5", "2026-12-24T08:30:00Z"),
            ("TZ=UTC 15 * * * * *", "2026-12-24T03:42:15Z"),
            ("TZ=UTC 0 0 0 ? * MON", "2026-12-28T00:00:00Z"),
            ("TZ=UTC 5/20 * * * *", "2026-12-24T03:45:00Z"),
            ("CRON_TZ=Asia/Tokyo 0 6 * * *", "2026-12-24T21:00:00Z"),
            ("TZ=UTC @hourly", "2026-12-24T04:00:00Z"),
            ("TZ=UTC @midnight", "2026-12-25T00:00:00Z"),
            ("@every 1m30s", "2026-12-24T03:43:09Z"),
            // With both a day of month and a day of week, either one matches, as in cron.
            ("TZ=UTC 0 0 31 * 6", "2026-12-26T00:00:00Z"),
            ("TZ=UTC 0 0 1 * */1", "2027-01-01T00:00:00Z"),
            ("TZ=UTC 0 0 */1 * MON", "2026-12-28T00:00:00Z"),
            ("TZ=UTC ? ? ? ? ? ?", "2026-12-24T03:41:40Z"),
            ("TZ=UTC ?/20 ? * * *", "2026-12-24T04:00:00Z"),
            ("TZ=UTC 0 9,17, * * *", "2026-12-24T09:00:00Z"),
            ("TZ=UTC ,5,,50 * * * ,4", "2026-12-24T03:50:00Z"),
            ("TZ=UTC 1,* * * * *", "2026-12-24T03:42:00Z"),
            ("TZ=UTC 0 0 1,* * MON", "2026-12-28T00:00:00Z"),
            ("TZ=UTC 0 0 1 * ?,5", "2027-01-01T00:00:00Z"),
            ("TZ=UTC 0 0 * * 3/4", "2026-12-30T00:00:00Z"),
            ("TZ=UTC 0 0 * * mon/2", "2026-12-25T00:00:00Z"),
        ] {
            assert_eq!(next(text, from), expected, "{text}");
        }

        for wrong in [
            "",
            "x",
            "* * * *",
            "* * * * * * *",
            "61 * * * *",
            "61,* * * * *",
            ", * * * *",
            "0 0 ,, * * *",
            "0 0 22-2/2 * * *",
            "@every",
            "@every x",
            "@every -1s",
            "R4/PT1S",
            "@sometimes",
            "TZ=UTC",
            "TZ=Nowhere * * * * *",
            "TZ=UTC @every 1s",
            "@reboot",
        ] {
            assert!(Schedule::parse(wrong).is_err(), "{wrong}");
        }
        assert!(Schedule::parse("0 22-2 * * *").unwrap_err().to_string().contains("22-23,0-2"));
    }
}
