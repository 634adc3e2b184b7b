//! Avro's logical type `decimal` as an amount in JSON. In Avro, it is the unscaled value in big-endian two's complement.
//!
//! Nothing here rounds: an amount is converted exactly, or refused.

use bigdecimal::{
    BigDecimal,
    num_bigint::{BigInt, Sign},
};
use regex::bytes::Regex;
use serde::Deserialize;
use serde_json::{Number, Value as Json};
use std::sync::LazyLock;

/// The most digits of an amount, which is also the limit of PostgreSQL's `numeric`. Conversion takes quadratic time.
const DIGITS_MAX: u32 = 1_000;

/// How apps see decimals: the component's `avroDecimals`.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) enum Decimals {
    /// As in Avro's JSON encoding: a string with one character for each byte.
    #[default]
    Bytes,
    /// As a JSON number, or as a string if a double would round it.
    Number,
    /// As a string of digits.
    String,
}

/// Why a value is no decimal of its type. No variant quotes the value, since payloads may be confidential.
#[derive(Debug, thiserror::Error)]
pub(super) enum DecimalError {
    #[error(r#"expected a decimal such as 12.34 or "12.34""#)]
    NoAmount,
    #[error("the number has more digits than JSON parsers keep: send it as a string")]
    Rounded,
    #[error("the decimal has more than {0} digits after the point")]
    Scale(u32),
    #[error("the decimal is too large for its type")]
    TooLarge,
    #[error(
        "the string fits both a decimal and another branch of the union: name the branch, with useAvroJSON"
    )]
    Ambiguous,
}

/// The type of a decimal.
#[derive(Clone, Copy, Deserialize)]
pub(super) struct DecimalType {
    precision: u32,
    #[serde(default)]
    scale: u32,
    /// The number of bytes, if it is a `fixed`.
    size: Option<usize>,
}

impl DecimalType {
    /// The type that `schema` declares. An invalid one is ignored, as the specification demands.
    pub(super) fn of(schema: &Json) -> Option<Self> {
        Self::deserialize(schema)
            .ok()
            .filter(|decimal| decimal.precision > 0 && decimal.scale <= decimal.precision)
    }

    /// The bytes for the amount `json`. `rounded` are the [`rounded_numbers`] of its document.
    pub(super) fn encode(self, json: &Json, rounded: &[u64]) -> Result<Vec<u8>, DecimalError> {
        let amount = match json {
            Json::Number(number) if rounded.binary_search(&bits(number)).is_ok() => {
                return Err(DecimalError::Rounded);
            }
            Json::Number(number) => parse(&number.to_string()),
            Json::String(text) => parse(text),
            _ => None,
        };
        let amount = amount.ok_or(DecimalError::NoAmount)?;
        if self.scale > DIGITS_MAX {
            return Err(DecimalError::Scale(DIGITS_MAX));
        }

        let scaled = amount.with_scale(self.scale.into());
        if scaled != amount {
            return Err(DecimalError::Scale(self.scale));
        }
        if scaled.digits() > self.precision.min(DIGITS_MAX).into() {
            return Err(DecimalError::TooLarge);
        }

        let (unscaled, _) = scaled.into_bigint_and_exponent();
        let bytes = unscaled.to_signed_bytes_be();
        let padding = self.size.map_or(Some(0), |size| size.checked_sub(bytes.len()));
        let padding = padding
            .filter(|digits| *digits <= DIGITS_MAX as usize)
            .ok_or(DecimalError::TooLarge)?;
        let sign = if unscaled.sign() == Sign::Minus { u8::MAX } else { 0 };
        Ok([vec![sign; padding], bytes].concat())
    }

    /// The amount that `bytes` stand for.
    pub(super) fn decode(self, bytes: &[u8], form: Decimals) -> Result<Json, DecimalError> {
        if bytes.len() > DIGITS_MAX as usize || self.scale > DIGITS_MAX {
            return Err(DecimalError::TooLarge);
        }
        let amount = BigDecimal::new(BigInt::from_signed_bytes_be(bytes), self.scale.into());
        let text = amount.to_plain_string();
        let fits_double =
            || text.parse::<f64>().is_ok_and(|double| is_same(&double.to_string(), &text));
        Ok(match text.parse::<Number>() {
            Ok(number) if form == Decimals::Number && fits_double() => number.into(),
            _ => text.into(),
        })
    }
}

/// The numbers that lose digits when the JSON `document` is parsed, as the sorted bits of their doubles.
pub(super) fn rounded_numbers(document: &[u8]) -> Vec<u64> {
    // Strings are matched only to pass over the digits in them.
    static TOKEN: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r#"(?-u)"(?:[^"\\]|\\.)*"|-?[0-9][0-9.eE+-]*"#).expect("the pattern is valid")
    });

    let rounded = |token: &[u8]| {
        let literal = str::from_utf8(token).ok().filter(|text| !text.starts_with('"'))?;
        let number = literal.parse::<Number>().ok().filter(Number::is_f64)?;
        (!is_same(&number.to_string(), literal)).then(|| bits(&number))
    };
    let mut numbers =
        Vec::from_iter(TOKEN.find_iter(document).filter_map(|token| rounded(token.as_bytes())));
    numbers.sort_unstable();
    numbers
}

fn bits(number: &Number) -> u64 {
    number.as_f64().unwrap_or_default().to_bits()
}

fn is_same(one: &str, other: &str) -> bool {
    one == other || parse(one).is_some_and(|one| Some(one) == parse(other))
}

fn parse(text: &str) -> Option<BigDecimal> {
    // The library also takes underscores, and signs in odd places.
    static AMOUNT: LazyLock<Regex> = LazyLock::new(|| {
        Regex::new(r"^[+-]?[0-9]+(\.[0-9]+)?([eE][+-]?[0-9]{1,3})?$").expect("the pattern is valid")
    });
    let is_amount = text.len() <= 2 * DIGITS_MAX as usize && AMOUNT.is_match(text.as_bytes());
    is_amount.then(|| text.parse().ok()).flatten()
}
