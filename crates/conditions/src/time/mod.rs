//! CEL's timestamps and durations: the values, their ranges and their arithmetic.
//!
//! The `cel` crate has these types too, but they need a second time zone database beside that of `jiff`.
//! Nothing here reads a clock, as a saga must get the same result each time that it evaluates an expression.

mod functions;
mod text;

pub(super) use functions::declare;
pub(super) use text::as_strings;

use crate::{budget::CelResult, term::Operator};
use cel::{
    ExecutionError,
    common::{
        traits::Comparer,
        types::{DURATION_TYPE, TIMESTAMP_TYPE, Type},
        value::{CowVal, StaticVal, Val},
    },
};
use jiff::{SignedDuration, civil::DateTime};
use std::{any::Any, cmp::Ordering};

/// A time in UTC. A `jiff::Timestamp` would end a day before CEL's range does.
#[derive(Clone, Copy, Debug)]
struct Timestamp(DateTime);

/// Nanoseconds, with the range that CEL gives them.
#[derive(Clone, Copy, Debug)]
struct Duration(i64);

#[derive(Debug, thiserror::Error)]
enum TimeError {
    #[error("a timestamp is written as in RFC 3339, such as 2027-03-01T09:30:00Z")]
    TimestampSyntax,
    #[error("a timestamp must be in the years 1 to 9999")]
    TimestampRange,
    #[error("a duration is written like 1h30m, with the units h, m, s, ms, us and ns")]
    DurationSyntax,
    #[error("a duration must be within 292 years")]
    DurationRange,
    #[error("the time zone is neither a name such as Europe/Berlin nor an offset such as +02:00")]
    UnknownZone,
}

impl From<TimeError> for ExecutionError {
    fn from(error: TimeError) -> Self {
        let function = match error {
            TimeError::DurationSyntax | TimeError::DurationRange => "duration",
            _ => "timestamp",
        };
        Self::function_error(function, error)
    }
}

impl Timestamp {
    const EPOCH: Self = Self(DateTime::constant(1970, 1, 1, 0, 0, 0, 0));

    fn plus(self, duration: SignedDuration) -> Result<Self, TimeError> {
        match self.0.checked_add(duration) {
            Ok(time) if time.year() >= 1 => Ok(Self(time)),
            _ => Err(TimeError::TimestampRange),
        }
    }

    /// Rounded down, also before 1970.
    fn unix_seconds(self) -> i64 {
        let since = self.0.duration_since(Self::EPOCH.0);
        since.as_secs() - i64::from(since.subsec_nanos() < 0)
    }
}

impl Duration {
    fn from_nanos(nanos: i128) -> Result<Self, TimeError> {
        i64::try_from(nanos).map(Self).map_err(|_| TimeError::DurationRange)
    }

    fn signed(self) -> SignedDuration {
        SignedDuration::from_nanos(self.0)
    }
}

/// `None` if the operator is not defined for the operands.
pub(super) fn calculate<'b, 'v>(
    operator: Operator,
    left: &dyn Val,
    right: &dyn Val,
) -> Option<CelResult<'b, 'v>> {
    let length =
        |value: &dyn Val| value.downcast_ref::<Duration>().map(|duration| duration.signed());
    let duration =
        |length: SignedDuration| Duration::from_nanos(length.as_nanos()).map(CowVal::owned);
    let left_time = left.downcast_ref::<Timestamp>();
    let right_time = right.downcast_ref::<Timestamp>();
    let result = match (left_time, operator, right_time) {
        (Some(time), Operator::Add, None) => time.plus(length(right)?).map(CowVal::owned),
        (None, Operator::Add, Some(time)) => time.plus(length(left)?).map(CowVal::owned),
        (Some(time), Operator::Subtract, None) => time.plus(-length(right)?).map(CowVal::owned),
        (Some(end), Operator::Subtract, Some(start)) => duration(end.0.duration_since(start.0)),
        (None, Operator::Add, None) => duration(length(left)? + length(right)?),
        (None, Operator::Subtract, None) => duration(length(left)? - length(right)?),
        _ => return None,
    };
    Some(result.map_err(ExecutionError::from))
}

/// Makes a type a CEL value that is ordered by its only field.
macro_rules! ordered_value {
    ($name:ident, $cel_type:ident) => {
        impl StaticVal for $name {}

        impl Val for $name {
            fn get_type(&self) -> &Type {
                Self::cel_type()
            }

            fn cel_type() -> &'static Type {
                static TYPE: Type = $cel_type;
                &TYPE
            }

            fn as_comparer(&self) -> Option<&dyn Comparer> {
                Some(self)
            }

            fn equals(&self, other: &dyn Val) -> bool {
                other.downcast_ref::<Self>().is_some_and(|other| self.0 == other.0)
            }

            fn clone_as_boxed<'v>(&self) -> Box<dyn Val + 'v> {
                Box::new(*self)
            }

            fn as_any(&self) -> Option<&dyn Any> {
                Some(self)
            }
        }

        impl Comparer for $name {
            fn compare(&self, other: &dyn Val) -> Result<Ordering, ExecutionError> {
                let order = other.downcast_ref::<Self>().map(|other| self.0.cmp(&other.0));
                order.ok_or_else(|| ExecutionError::UnexpectedType {
                    got: other.get_type().name().to_owned(),
                    want: self.get_type().name().to_owned(),
                })
            }
        }
    };
}

ordered_value!(Timestamp, TIMESTAMP_TYPE);
ordered_value!(Duration, DURATION_TYPE);
