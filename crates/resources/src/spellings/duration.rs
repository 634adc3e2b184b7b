//! Durations as people write them: `1h2m3.5s`, `500 ms`, `5S`, `PT5S`.
//!
//! Both forms are read in whole nanoseconds with checked arithmetic; there is no floating point, so `0.1s` is exactly
//! 100 ms and a number with a hundred digits is refused instead of wrapping around.

use super::Misspelt;
use std::time::Duration;

const NANOSECOND: u128 = 1;
const MICROSECOND: u128 = 1_000;
const MILLISECOND: u128 = 1_000_000;
const SECOND: u128 = 1_000_000_000;
const MINUTE: u128 = 60 * SECOND;
const HOUR: u128 = 60 * MINUTE;
const DAY: u128 = 24 * HOUR;

const TOO_LONG: &str = "it is longer than 292 years";
const NEGATIVE: &str = "it is negative";

/// Reads a duration as Go writes it (`1h2m3.5s`, `500ms`, `1us`) or as ISO 8601 does (`PT5S`, `P1DT2H`; years and months
/// have no fixed length and are refused). Blanks and capitals do not matter in the first form (`500 ms`, `5S`), and there
/// are days and weeks (`7d`, `2w`) and words (`5 seconds`, `2 min`). A number without a unit is refused.
///
/// # Errors
/// [`Misspelt`] for anything else, negative durations included.
pub fn duration(text: &str) -> Result<Duration, Misspelt> {
    parse(text).map_err(|reason| misspelt(text, reason))
}

/// As [`duration`], but a number without a unit counts in `unit`.
///
/// # Errors
/// As [`duration`].
pub fn duration_or(text: &str, unit: Duration) -> Result<Duration, Misspelt> {
    let Some(count) = bare(text) else { return duration(text) };
    nanoseconds(count.saturating_mul(unit.as_nanos())).map_err(|reason| misspelt(text, reason))
}

/// The value of `text` if it consists only of digits.
fn bare(text: &str) -> Option<u128> {
    let digits = text.trim();
    let is_bare = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
    is_bare.then(|| digits.parse().unwrap_or(u128::MAX))
}

fn misspelt(text: &str, reason: &'static str) -> Misspelt {
    Misspelt::new(text, "a duration", reason)
}

fn parse(text: &str) -> Result<Duration, &'static str> {
    let text = text.trim();
    let (negative, rest) = match text.as_bytes().first() {
        Some(b'-') => (true, &text[1..]),
        Some(b'+') => (false, &text[1..]),
        Some(_) => (false, text),
        None => return Err("it is empty"),
    };

    let total = match rest.strip_prefix(['P', 'p']) {
        Some(iso) => iso_nanoseconds(iso)?,
        None if rest == "0" => 0,
        None => go_nanoseconds(rest)?,
    };
    let duration = nanoseconds(total)?;
    if negative && !duration.is_zero() {
        return Err(NEGATIVE);
    }
    Ok(duration)
}

fn nanoseconds(total: u128) -> Result<Duration, &'static str> {
    // The bound is Go's: a signed 64-bit count of nanoseconds.
    let total = u64::try_from(total).ok().filter(|n| i64::try_from(*n).is_ok());
    total.map(Duration::from_nanos).ok_or(TOO_LONG)
}

fn go_nanoseconds(mut rest: &str) -> Result<u128, &'static str> {
    let mut total = 0_u128;
    if rest.is_empty() {
        return Err("there is no number");
    }

    while !rest.is_empty() {
        let (number, after) = split_number(rest)?;
        let end = after.find(|c: char| c.is_ascii_digit() || c == '.').unwrap_or(after.len());
        let unit = match after[..end].trim().to_lowercase().as_str() {
            "w" | "week" | "weeks" => 7 * DAY,
            "d" | "day" | "days" => DAY,
            "h" | "hr" | "hour" | "hours" => HOUR,
            "m" | "min" | "minute" | "minutes" => MINUTE,
            "s" | "sec" | "second" | "seconds" => SECOND,
            "ms" | "msec" | "millisecond" | "milliseconds" => MILLISECOND,
            "us" | "\u{b5}s" | "\u{3bc}s" => MICROSECOND,
            "ns" => NANOSECOND,
            "" => return Err("a number has no unit (d, h, m, s, ms, us, ns)"),
            _ => return Err("the unit is not one of d, h, m, s, ms, us, ns"),
        };
        total = total.checked_add(number.times(unit)?).ok_or(TOO_LONG)?;
        rest = &after[end..];
    }
    Ok(total)
}

fn iso_nanoseconds(rest: &str) -> Result<u128, &'static str> {
    let (date, time) = rest.split_once(['T', 't']).map_or((rest, None), |(d, t)| (d, Some(t)));
    if time.map_or(date.is_empty(), str::is_empty) {
        return Err("it ends too early");
    }

    let mut total = 0_u128;
    let parts = [(date, [("W", 7 * DAY), ("D", DAY), ("", 0)])]
        .into_iter()
        .chain(time.map(|time| (time, [("H", HOUR), ("M", MINUTE), ("S", SECOND)])));
    for (mut rest, units) in parts {
        // Units come in descending order, each at most once, as the standard asks.
        let mut next = 0;
        while !rest.is_empty() {
            let (number, after) = split_number(rest)?;
            let unit = after.get(..1).ok_or("a number has no unit")?;
            let offset = units[next..].iter().position(|(name, _)| name.eq_ignore_ascii_case(unit));
            let calendar = units[0].0 == "W" && matches!(unit, "Y" | "y" | "M" | "m");
            if calendar && number.times(DAY) == Ok(0) {
                rest = &after[1..];
                continue;
            }

            let index = next
                + offset.ok_or(if calendar {
                    "years and months have no fixed length"
                } else {
                    "the units are not W, D, T, H, M, S, in that order"
                })?;
            total = total.checked_add(number.times(units[index].1)?).ok_or(TOO_LONG)?;
            next = index + 1;
            rest = &after[1..];
        }
    }
    Ok(total)
}

/// A decimal number as its digits: whole and fractional part.
struct Decimal<'a> {
    whole: &'a str,
    fraction: &'a str,
}

impl Decimal<'_> {
    /// This many `unit`s, in nanoseconds, truncated.
    fn times(&self, unit: u128) -> Result<u128, &'static str> {
        let whole = if self.whole.is_empty() { Ok(0) } else { self.whole.parse::<u128>() };
        let mut total = whole.ok().and_then(|w| w.checked_mul(unit)).ok_or(TOO_LONG)?;
        let mut position = unit;
        for digit in self.fraction.bytes().take(20) {
            // Exact for seconds and below, whose digits end with the nanoseconds; hours lose a nanosecond or two.
            let value = u128::from(digit - b'0') * position;
            total = total.checked_add(value / 10).ok_or(TOO_LONG)?;
            position /= 10;
        }
        Ok(total)
    }
}

fn split_number(text: &str) -> Result<(Decimal<'_>, &str), &'static str> {
    let is_digit = |c: char| c.is_ascii_digit();
    let whole_end = text.find(|c| !is_digit(c)).unwrap_or(text.len());
    let (whole, rest) = text.split_at(whole_end);
    // ISO allows a comma as the decimal sign; Go does not, but no other reading is possible.
    let (fraction, rest) = match rest.strip_prefix(['.', ',']) {
        Some(after) => after.split_at(after.find(|c| !is_digit(c)).unwrap_or(after.len())),
        None => ("", rest),
    };
    if whole.is_empty() && fraction.is_empty() {
        return Err("a number is expected where there is none");
    }
    Ok((Decimal { whole, fraction }, rest))
}

#[cfg(test)]
mod tests {
    use super::{duration, duration_or};
    use std::time::Duration;

    #[test]
    fn both_forms() {
        for (text, nanos) in [
            ("1h2m3.5s", 3_723_500_000_000_u64),
            ("500ms", 500_000_000),
            ("1us", 1_000),
            ("1\u{b5}s", 1_000),
            ("7ns", 7),
            ("0", 0),
            ("-0s", 0),
            ("+1s", 1_000_000_000),
            (".5s", 500_000_000),
            ("1.s", 1_000_000_000),
            ("0.1s", 100_000_000),
            ("1.000000001s", 1_000_000_001),
            (" 5s ", 5_000_000_000),
            ("5S", 5_000_000_000),
            ("2 s", 2_000_000_000),
            ("500 ms", 500_000_000),
            ("1h 30 min", 5_400_000_000_000),
            ("1 minute", 60_000_000_000),
            ("7d", 604_800_000_000_000),
            ("2\u{a0}s", 2_000_000_000),
            ("PT5S", 5_000_000_000),
            ("P1DT2H", 93_600_000_000_000),
            ("P0Y0M0DT0H0M1S", 1_000_000_000),
            ("P2W", 1_209_600_000_000_000),
            ("PT0.5S", 500_000_000),
            ("PT0,5S", 500_000_000),
            ("pt1h1m", 3_660_000_000_000),
            ("9223372036854775807ns", u64::try_from(i64::MAX).unwrap()),
        ] {
            assert_eq!(duration(text), Ok(Duration::from_nanos(nanos)), "{text}");
        }
    }

    #[test]
    fn refusals() {
        for (text, reason) in [
            ("", "it is empty"),
            ("5", "a number has no unit (d, h, m, s, ms, us, ns)"),
            ("5 parsecs", "the unit is not one of d, h, m, s, ms, us, ns"),
            ("s", "a number is expected where there is none"),
            (".s", "a number is expected where there is none"),
            ("-", "there is no number"),
            ("-1s", "it is negative"),
            ("-PT1S", "it is negative"),
            ("P", "it ends too early"),
            ("PT", "it ends too early"),
            ("P1DT", "it ends too early"),
            ("P1Y", "years and months have no fixed length"),
            ("P1M", "years and months have no fixed length"),
            ("PT1S1M", "the units are not W, D, T, H, M, S, in that order"),
            ("PT1H1H", "the units are not W, D, T, H, M, S, in that order"),
            ("9223372036854775808ns", "it is longer than 292 years"),
            ("99999999999999999999999999999999999999999h", "it is longer than 292 years"),
        ] {
            assert_eq!(duration(text).unwrap_err().reason, reason, "{text}");
        }
    }

    #[test]
    fn bare_numbers_count_in_the_given_unit() {
        let millis = Duration::from_millis(1);
        assert_eq!(duration_or("250", millis), Ok(Duration::from_millis(250)));
        assert_eq!(duration_or("250s", millis), Ok(Duration::from_secs(250)));
        assert!(duration_or("99999999999999999999999999999999999999999", millis).is_err());
        assert!(duration_or("", millis).is_err());
    }
}
