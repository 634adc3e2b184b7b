//! Reads and writes timestamps, durations and offsets as strings.

use super::{Duration, TimeError, Timestamp};
use cel::common::{
    types::{CelList, CelMap, CelString},
    value::{BuiltinRef, Val},
};
use jiff::SignedDuration;
use std::{collections::HashMap, fmt, str::FromStr};

const NANOS_PER_SECOND: u64 = 1_000_000_000;
/// Further digits are far less than a nanosecond in every unit.
const FRACTION_DIGITS_MAX: usize = 18;
/// How RFC 3339 begins, with 0 for any digit. `jiff` alone would accept other forms of ISO 8601 too.
const DATE_AND_TIME: &str = "0000-00-00T00:00:00";

impl FromStr for Timestamp {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        let zone_at = text.rfind(['Z', 'z', '+', '-']).ok_or(TimeError::TimestampSyntax)?;
        let (local, zone) = text.split_at(zone_at);
        let (whole, fraction) = local.split_once('.').unwrap_or((local, ""));
        if !has_shape(whole, DATE_AND_TIME) || !fraction.bytes().all(|byte| byte.is_ascii_digit()) {
            return Err(TimeError::TimestampSyntax);
        }
        let offset = match zone {
            "Z" | "z" => SignedDuration::ZERO,
            _ => offset(zone).ok_or(TimeError::TimestampSyntax)?,
        };
        Self(local.parse().map_err(|_| TimeError::TimestampSyntax)?).plus(-offset)
    }
}

fn has_shape(text: &str, shape: &str) -> bool {
    let class = |byte: u8| if byte.is_ascii_digit() { b'0' } else { byte.to_ascii_uppercase() };
    text.bytes().map(class).eq(shape.bytes())
}

/// Reads an offset from UTC, such as `-02:30`. The plus sign is optional.
pub(super) fn offset(text: &str) -> Option<SignedDuration> {
    let digits = text.strip_prefix(['+', '-']).unwrap_or(text);
    if !has_shape(digits, "00:00") {
        return None;
    }
    let offset = jiff::civil::Time::MIN.duration_until(digits.parse().ok()?);
    Some(if text.starts_with('-') { -offset } else { offset })
}

impl FromStr for Duration {
    type Err = TimeError;

    fn from_str(text: &str) -> Result<Self, TimeError> {
        let mut rest = text.strip_prefix(['+', '-']).unwrap_or(text);
        if rest == "0" {
            return Ok(Self(0));
        }

        let in_number = |character: char| character.is_ascii_digit() || character == '.';
        let mut total: i128 = 0;
        loop {
            let unit_at =
                rest.find(|character| !in_number(character)).ok_or(TimeError::DurationSyntax)?;
            let (number, after) = rest.split_at(unit_at);
            let (unit, after) = after.split_at(after.find(in_number).unwrap_or(after.len()));
            total = total.saturating_add(nanos(number, unit).ok_or(TimeError::DurationSyntax)?);
            if after.is_empty() {
                return Self::from_nanos(if text.starts_with('-') { -total } else { total });
            }
            rest = after;
        }
    }
}

/// The nanoseconds of `number`, which has only digits and points. In integers, as doubles would miss some by one.
fn nanos(number: &str, unit: &str) -> Option<i128> {
    let unit = match unit {
        "h" => SignedDuration::from_hours(1),
        "m" => SignedDuration::from_mins(1),
        "s" => SignedDuration::from_secs(1),
        "ms" => SignedDuration::from_millis(1),
        "us" | "\u{b5}s" => SignedDuration::from_micros(1),
        "ns" => SignedDuration::from_nanos(1),
        _ => return None,
    };

    let (whole, fraction) = number.split_once('.').unwrap_or((number, ""));
    if fraction.contains('.') {
        return None;
    }

    let fraction = fraction.get(..FRACTION_DIGITS_MAX).unwrap_or(fraction);
    let digits: i128 = [whole, fraction].concat().parse().ok()?;
    let scale = 10_i128.pow(u32::try_from(fraction.len()).ok()?);
    Some(digits.saturating_mul(unit.as_nanos()) / scale)
}

impl fmt::Display for Timestamp {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}Z", self.0)
    }
}

impl fmt::Display for Duration {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let sign = if self.0 < 0 { "-" } else { "" };
        let seconds = self.0.unsigned_abs() / NANOS_PER_SECOND;
        let fraction = format!(".{:09}", self.0.unsigned_abs() % NANOS_PER_SECOND);
        write!(f, "{sign}{seconds}{}s", fraction.trim_end_matches(['0', '.']))
    }
}

/// A copy of `value` with strings for its timestamps and durations, for code that does not know these types.
pub(crate) fn as_strings<'v>(value: &(dyn Val + 'v)) -> Box<dyn Val + 'v> {
    if let Some(timestamp) = value.downcast_ref::<Timestamp>() {
        return Box::new(CelString::from(timestamp.to_string()));
    }
    if let Some(duration) = value.downcast_ref::<Duration>() {
        return Box::new(CelString::from(duration.to_string()));
    }

    match value.as_builtin() {
        BuiltinRef::List(list) => {
            let items = list.iter().map(|item| as_strings(&**item));
            Box::new(CelList::from(items.collect::<Vec<_>>()))
        }
        BuiltinRef::Map(map) => {
            let entries = map.iter().map(|(key, item)| (key.clone(), as_strings(&**item)));
            Box::new(CelMap::from(entries.collect::<HashMap<_, _>>()))
        }
        _ => value.clone_as_boxed(),
    }
}
