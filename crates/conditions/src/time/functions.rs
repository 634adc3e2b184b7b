//! The conversions and accessors of timestamps and durations.

use super::{Duration, TimeError, Timestamp, text};
use crate::budget::{self, CelResult, wrong_operands};
use cel::{
    DeclarationError, Env, ExecutionError,
    common::{
        functions::Function,
        types::{CelInt, CelString, DURATION_TYPE, INT_TYPE, STRING_TYPE, TIMESTAMP_TYPE, Type},
        value::{CowVal, FromVal, Val},
    },
};
use jiff::{SignedDuration, civil::DateTime, tz::TimeZoneDatabase};
use std::{str::FromStr, sync::LazyLock};

/// The cost of finding a time zone and its offset.
const UNITS_PER_ZONE: u64 = 20;

/// Built in, so that a saga gets the same result on every machine.
static ZONES: LazyLock<TimeZoneDatabase> = LazyLock::new(TimeZoneDatabase::bundled);

const CONVERSIONS: [(&str, Type, Function); 8] = [
    ("timestamp", STRING_TYPE, parse::<Timestamp>),
    ("timestamp", INT_TYPE, from_seconds),
    ("timestamp", TIMESTAMP_TYPE, |mut args| args.pop().ok_or_else(wrong_operands)),
    ("duration", STRING_TYPE, parse::<Duration>),
    ("duration", DURATION_TYPE, |mut args| args.pop().ok_or_else(wrong_operands)),
    ("int", TIMESTAMP_TYPE, |args| int(first::<Timestamp>(&args)?.unix_seconds())),
    ("string", TIMESTAMP_TYPE, string),
    ("string", DURATION_TYPE, string),
];

const TIMESTAMP_ACCESSORS: [(&str, Function); 10] = [
    ("getFullYear", |args| int(local(&args)?.year())),
    ("getMonth", |args| int(local(&args)?.month() - 1)),
    ("getDate", |args| int(local(&args)?.day())),
    ("getDayOfMonth", |args| int(local(&args)?.day() - 1)),
    ("getDayOfYear", |args| int(local(&args)?.day_of_year() - 1)),
    ("getDayOfWeek", |args| int(local(&args)?.weekday().to_sunday_zero_offset())),
    ("getHours", |args| int(local(&args)?.hour())),
    ("getMinutes", |args| int(local(&args)?.minute())),
    ("getSeconds", |args| int(local(&args)?.second())),
    ("getMilliseconds", |args| int(local(&args)?.millisecond())),
];

const DURATION_ACCESSORS: [(&str, Function); 4] = [
    ("getHours", |args| int(first::<Duration>(&args)?.signed().as_hours())),
    ("getMinutes", |args| int(first::<Duration>(&args)?.signed().as_mins())),
    ("getSeconds", |args| int(first::<Duration>(&args)?.signed().as_secs())),
    // The specification asks for a part of the duration here, and for the total in the other three.
    ("getMilliseconds", |args| int(first::<Duration>(&args)?.signed().subsec_millis())),
];

pub(crate) fn declare(env: &mut Env) -> Result<(), DeclarationError> {
    env.add_type(TIMESTAMP_TYPE)?;
    env.add_type(DURATION_TYPE)?;
    for (name, from, function) in CONVERSIONS {
        env.add_overload(name, from.name(), vec![from.to_owned()], function)?;
    }

    for (name, function) in TIMESTAMP_ACCESSORS {
        env.add_member_overload(name, "in_utc", TIMESTAMP_TYPE, vec![], function)?;
        env.add_member_overload(name, "in_zone", TIMESTAMP_TYPE, vec![STRING_TYPE], function)?;
    }
    for (name, function) in DURATION_ACCESSORS {
        env.add_member_overload(name, "of_duration", DURATION_TYPE, vec![], function)?;
    }
    Ok(())
}

fn first<'a, 'v, T: FromVal<'a, 'v>>(args: &'a [CowVal<'_, 'v>]) -> Result<&'a T, ExecutionError> {
    args.first().and_then(|value| value.downcast_ref()).ok_or_else(wrong_operands)
}

fn int<'b, 'v>(number: impl Into<i64>) -> CelResult<'b, 'v> {
    Ok(CowVal::owned(CelInt::from(number.into())))
}

fn string<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    Ok(text::as_strings(args.first().ok_or_else(wrong_operands)?.as_ref()).into())
}

fn parse<'b, 'v, T: FromStr<Err = TimeError> + Val + 'static>(
    args: Vec<CowVal<'b, 'v>>,
) -> CelResult<'b, 'v> {
    let text = first::<CelString>(&args)?;
    // Parsing is much slower than the copy that the operand was charged for.
    budget::pay(text.len() as u64)?;
    Ok(CowVal::owned(text.parse::<T>()?))
}

fn from_seconds<'b, 'v>(args: Vec<CowVal<'b, 'v>>) -> CelResult<'b, 'v> {
    let since = SignedDuration::from_secs(*first::<CelInt>(&args)?.inner());
    Ok(CowVal::owned(Timestamp::EPOCH.plus(since)?))
}

/// The date and time of the first operand in the zone that the second names, or in UTC.
fn local(args: &[CowVal<'_, '_>]) -> Result<DateTime, ExecutionError> {
    let time = first::<Timestamp>(args)?;
    let Some(zone) = args.get(1).and_then(|zone| zone.downcast_ref::<CelString>()) else {
        return Ok(time.0);
    };
    budget::pay(UNITS_PER_ZONE)?;

    let offset = match text::offset(zone) {
        Some(offset) => offset,
        None => {
            let zone = ZONES.get(zone).map_err(|_| TimeError::UnknownZone)?;
            // Only the end of the year 9999 is out of range.
            let at =
                jiff::Timestamp::from_second(time.unix_seconds()).unwrap_or(jiff::Timestamp::MAX);
            SignedDuration::from_secs(zone.to_offset(at).seconds().into())
        }
    };
    Ok(time.0.checked_add(offset).map_err(|_| TimeError::TimestampRange)?)
}
