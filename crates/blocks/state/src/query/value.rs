//! A total order of JSON values, in which numbers compare by their exact value, however they are written.

use outrigger_resources::json::Json;
use serde::{Deserialize, Serialize};
use serde_json::Value;
use std::cmp::Reverse;

/// A JSON value. Values of different types are in the order of the variants, and texts in that of their code points.
///
/// Page tokens have its serialized form, and clients hold those across upgrades.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Comparable {
    Null,
    Bool(bool),
    Number(Decimal),
    Text(String),
    List(Vec<Self>),
    Object(Vec<(String, Self)>),
}

/// A number. A magnitude is the exponent and the digits of `0.DIGITS * 10^EXPONENT`, without zeros at either end.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) enum Decimal {
    Negative(Reverse<(i64, String)>),
    Zero,
    Positive((i64, String)),
}

impl Comparable {
    pub(super) fn of(json: &Json) -> Self {
        match json {
            Json::Plain(Value::Bool(truth)) => Self::Bool(*truth),
            Json::Plain(Value::String(text)) => Self::Text(text.clone()),
            Json::Plain(Value::Number(number)) => Self::Number(Decimal::of(&number.to_string())),
            Json::Plain(_) => Self::Null,
            Json::Digits(digits) => Self::Number(Decimal::of(digits.get())),
            Json::Array(items) => Self::List(items.iter().map(Self::of).collect()),
            Json::Object(members) => Self::Object(
                members.iter().map(|(name, member)| (name.clone(), Self::of(member))).collect(),
            ),
        }
    }
}

impl Decimal {
    /// `text` is a JSON number.
    fn of(text: &str) -> Self {
        let (mantissa, exponent) = text.split_once(['e', 'E']).unwrap_or((text, "0"));
        let extreme = if exponent.starts_with('-') { i64::MIN } else { i64::MAX };
        let unsigned = mantissa.trim_start_matches('-');
        let (whole, fraction) = unsigned.split_once('.').unwrap_or((unsigned, ""));
        let all = [whole, fraction].concat();
        let digits = all.trim_start_matches('0');
        let point = digits.len().cast_signed() - fraction.len().cast_signed();
        let exponent = exponent.parse().unwrap_or(extreme).saturating_add(point as i64);
        let magnitude = (exponent, digits.trim_end_matches('0').to_owned());
        match (digits.is_empty(), mantissa.starts_with('-')) {
            (true, _) => Self::Zero,
            (_, true) => Self::Negative(Reverse(magnitude)),
            (_, false) => Self::Positive(magnitude),
        }
    }
}
