//! Parsing and formatting of times: RFC 3339 timestamps and TTLs.

use crate::errors::{Fault, malformed};
use jiff::{Timestamp, fmt::temporal::Pieces};
use outrigger_kernel::{Wall, World, whole_millis};
use outrigger_resources::spellings;
use std::time::Duration;

/// RFC 3339 in UTC, with milliseconds if there are any: `2026-01-01T00:00:00Z`. Times beyond the format's range are clamped
/// to its maximum.
pub fn rfc3339(time: Wall) -> String {
    let time = i64::try_from(time.0).ok().and_then(|ms| Timestamp::from_millisecond(ms).ok());
    let time = time.unwrap_or(Timestamp::MAX);
    if time.subsec_millisecond() == 0 { format!("{time:.0}") } else { format!("{time:.3}") }
}

/// Parses an RFC 3339 timestamp; times before 1970 are clamped to 1970, and the last hours of 9999 to the latest time.
pub fn instant(text: &str) -> Option<Wall> {
    let is_latest = |pieces: Pieces<'_>| pieces.date().year() == 9999 && pieces.offset().is_some();
    let latest = || Pieces::parse(text.trim()).is_ok_and(is_latest).then_some(Timestamp::MAX);
    let time = text.trim().parse::<Timestamp>().ok().or_else(latest)?;
    Some(Wall(u64::try_from(time.as_millisecond()).unwrap_or(0)))
}

/// Parses a timestamp, or a duration that is counted back from now.
pub fn past(world: &dyn World, text: &str) -> Result<Wall, Fault> {
    if let Some(moment) = instant(text) {
        return Ok(moment);
    }
    let ago = spellings::duration(text).map_err(|_| {
        let wanted = "a time such as 2026-01-31T12:00:00Z, or how long ago it was, such as 1h30m";
        malformed(&format!("{text:?} is not {wanted}"))
    })?;
    let ago = whole_millis(ago);
    Ok(Wall(world.wall().0.saturating_sub(ago)))
}

/// A text that is no `ttlInSeconds`.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("ttlInSeconds is a whole number of seconds, or a duration such as 10s, not {0:?}")]
pub struct BadLifetime(String);

/// Parses a `ttlInSeconds`: whole seconds, or a duration such as `10s`. Empty, zero and negative values mean no TTL.
pub fn lifetime(text: &str) -> Result<Option<Duration>, BadLifetime> {
    let text = text.trim();
    if text.is_empty() {
        return Ok(None);
    }
    let lifetime = match text.parse::<i64>() {
        Ok(seconds) => Duration::from_secs(seconds.try_into().unwrap_or(0)),
        Err(_) => spellings::duration(text).map_err(|_| BadLifetime(text.to_owned()))?,
    };
    Ok(Some(lifetime).filter(|lifetime| !lifetime.is_zero()))
}

#[cfg(test)]
mod tests {
    use super::{lifetime, rfc3339};
    use outrigger_kernel::Wall;

    #[test]
    fn lifetimes() {
        let seconds = |text| lifetime(text).map(|time| time.map(|time| time.as_secs_f64()));
        for (text, expected) in [
            ("10", Some(10.0)),
            (" 10 ", Some(10.0)),
            ("10s", Some(10.0)),
            ("1m30s", Some(90.0)),
            ("500ms", Some(0.5)),
            ("0", None),
            ("-1", None),
            ("0s", None),
            ("", None),
        ] {
            assert_eq!(seconds(text), Ok(expected), "{text}");
        }

        for bad in ["soon", "1.5", "-1s", "10 parsecs"] {
            assert!(lifetime(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn known_instants() {
        let cases = [
            (0, "1970-01-01T00:00:00Z"),
            (951_782_400_000, "2000-02-29T00:00:00Z"),
            (1_767_225_600_001, "2026-01-01T00:00:00.001Z"),
            (4_107_542_399_000, "2100-02-28T23:59:59Z"),
            (253_402_207_200_999, "9999-12-30T22:00:00.999Z"),
            (u64::MAX, "9999-12-30T22:00:00.999Z"),
        ];
        for (millis, expected) in cases {
            assert_eq!(rfc3339(Wall(millis)), expected);
        }
    }
}
