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
use croner::{Cron, parser::CronParser};
use jiff::{Timestamp, Zoned, tz::TimeZone};
use outrigger_kernel::Wall;
use std::{fmt, time::Duration};

/// The shortest interval of `@every`.
const INTERVAL_MIN: Duration = Duration::from_millis(1);

/// A recurring schedule.
#[derive(Clone)]
pub enum Schedule {
    /// At a fixed interval.
    Every(Duration),
    /// At the times of a cron expression, in a time zone.
    At(Box<Cron>, TimeZone),
}

impl Schedule {
    /// Parses a schedule; without a time zone it uses the machine's.
    ///
    /// # Errors
    /// A message that says why the text is not a schedule.
    pub fn parse(text: &str) -> Result<Self, String> {
        let text = text.trim();
        let zoned = text.strip_prefix("CRON_TZ=").or_else(|| text.strip_prefix("TZ="));
        let (zone, text) = match zoned {
            None => (TimeZone::system(), text),
            Some(zoned) => {
                let parts = zoned.split_once(char::is_whitespace);
                let (name, text) = parts.ok_or("there is no schedule after the time zone")?;
                (TimeZone::get(name).map_err(|error| error.to_string())?, text.trim())
            }
        };
        if let Some(interval) = text.strip_prefix("@every ") {
            if zoned.is_some() {
                return Err("@every is an interval, so it takes no time zone".to_owned());
            }
            let interval = duration(interval.trim()).ok();
            let interval = interval.filter(|interval| *interval >= INTERVAL_MIN);
            return interval
                .map(Self::Every)
                .ok_or_else(|| "@every takes a time such as 30s or 1h30m".to_owned());
        }
        let text = if text.eq_ignore_ascii_case("@midnight") { "@daily" } else { text };
        let named = text.starts_with('@');
        if !named && !(5..=6).contains(&text.split_whitespace().count()) {
            return Err("it has five fields, or six with seconds in front".to_owned());
        }
        let parser = CronParser::builder().sloppy_ranges(true).build();
        let cron = parser.parse(text).map_err(|error| error.to_string())?;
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
                let next: Zoned =
                    cron.find_next_occurrence(&now.to_zoned(zone.clone()), false).ok()?;
                u64::try_from(next.timestamp().as_millisecond()).ok().map(Wall)
            }
        }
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
        ] {
            assert_eq!(next(text, from), expected, "{text}");
        }
        for wrong in [
            "",
            "x",
            "* * * *",
            "* * * * * * *",
            "61 * * * *",
            "@every",
            "@every x",
            "@every 0s",
            "@sometimes",
            "TZ=UTC",
            "TZ=Nowhere * * * * *",
            "TZ=UTC @every 1s",
            "@reboot",
        ] {
            assert!(Schedule::parse(wrong).is_err(), "{wrong}");
        }
    }
}
