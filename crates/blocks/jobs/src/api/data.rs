//! The payload of a job, as HTTP and gRPC clients and apps get it.
//!
//! JSON that came over HTTP is stored as text, so that no number loses a digit. gRPC gets it as a
//! `google.protobuf.Value`, whose numbers are doubles: one that a double cannot hold becomes a string, as 64-bit integers
//! do in Protobuf's own JSON.

use crate::tables::Job;
use prost::Message;
use prost_types::{Any, ListValue, NullValue, Struct, Value, value::Kind};
use serde::de::Error;
use serde_json::value::RawValue;
use std::collections::BTreeMap;

const VALUE: &str = "type.googleapis.com/google.protobuf.Value";
const STRING_VALUE: &str = "type.googleapis.com/google.protobuf.StringValue";
const BYTES_VALUE: &str = "type.googleapis.com/google.protobuf.BytesValue";
/// The deepest nesting of a payload, so that a job with it is within the limit of JSON parsers.
const DEPTH_MAX: usize = 126;
/// A double holds every integer up to this one.
const EXACT_INTEGER_MAX: u64 = 1 << 53;
/// The most significant digits that a double is ever printed with.
const DOUBLE_DIGITS: usize = 17;

/// The text to store for `json`. Fails if gRPC could not get it.
pub(super) fn stored(json: Option<&RawValue>) -> serde_json::Result<Vec<u8>> {
    let text = json.map_or("null", RawValue::get);
    to_value(text, 0)?;
    Ok(compact(text).into_bytes())
}

/// The body for an HTTP app. Without data it is an empty object, since some JSON parsers of web frameworks refuse
/// `null`, and others an empty body.
pub(super) fn body(job: &Job) -> Vec<u8> {
    let content = content(job);
    if content == b"null" { b"{}".to_vec() } else { content }
}

fn content(job: &Job) -> Vec<u8> {
    let decoded = match job.data_type.as_str() {
        VALUE => Value::decode(&*job.data).ok().map(|value| json(value).to_string().into_bytes()),
        STRING_VALUE | BYTES_VALUE => Vec::<u8>::decode(&*job.data).ok(),
        _ => None,
    };
    decoded.unwrap_or_else(|| job.data.clone())
}

/// The payload for an HTTP client, if it is JSON.
pub(super) fn shown(job: &Job) -> Option<Box<RawValue>> {
    let content = content(job);
    let json: &RawValue = serde_json::from_slice(&content).ok()?;
    RawValue::from_string(compact(json.get())).ok()
}

/// The payload for a gRPC client or app.
pub(super) fn any(job: &Job) -> Any {
    let text = if job.is_json { str::from_utf8(&job.data).ok() } else { None };
    match text.and_then(|text| to_value(text, 0).ok()) {
        Some(value) => Any { type_url: VALUE.to_owned(), value: value.encode_to_vec() },
        None => Any { type_url: job.data_type.clone(), value: job.data.clone() },
    }
}

/// Valid JSON without the white space between its tokens.
#[must_use]
pub fn compact(json: &str) -> String {
    let mut is_in_string = false;
    let mut is_escaped = false;
    let is_kept = |c: &char| {
        is_in_string ^= *c == '"' && !is_escaped;
        is_escaped = *c == '\\' && !is_escaped;
        is_in_string || !c.is_ascii_whitespace()
    };
    json.chars().filter(is_kept).collect()
}

fn to_value(json: &str, depth: usize) -> serde_json::Result<Value> {
    if depth == DEPTH_MAX && json.starts_with(['[', '{']) {
        return Err(Error::custom(format!("it is nested more than {DEPTH_MAX} levels deep")));
    }

    let inner = |json: &RawValue| to_value(json.get(), depth + 1);
    let kind = match json.as_bytes().first() {
        Some(b'{') => {
            let members: BTreeMap<String, &RawValue> = serde_json::from_str(json)?;
            let fields = members.into_iter().map(|(name, json)| Ok((name, inner(json)?)));
            Kind::StructValue(Struct { fields: fields.collect::<serde_json::Result<_>>()? })
        }
        Some(b'[') => {
            let items = serde_json::from_str::<Vec<&RawValue>>(json)?.into_iter();
            Kind::ListValue(ListValue { values: items.map(inner).collect::<Result<_, _>>()? })
        }
        Some(b'"') => Kind::StringValue(serde_json::from_str(json)?),
        Some(b't' | b'f') => Kind::BoolValue(json == "true"),
        Some(b'n') => Kind::NullValue(NullValue::NullValue.into()),
        _ => double(json).map_or_else(|| Kind::StringValue(json.to_owned()), Kind::NumberValue),
    };
    Ok(Value { kind: Some(kind) })
}

/// A JSON number as a double, unless that loses digits.
fn double(number: &str) -> Option<f64> {
    let unsigned = number.trim_start_matches('-');
    let fits = if unsigned.contains(['.', 'e', 'E']) {
        let digits = unsigned.split(['e', 'E']).next()?.replace('.', "");
        digits.trim_matches('0').len() <= DOUBLE_DIGITS
    } else {
        unsigned.parse::<u64>().is_ok_and(|whole| whole <= EXACT_INTEGER_MAX)
    };
    number.parse().ok().filter(|double: &f64| fits && double.is_finite())
}

fn json(value: Value) -> serde_json::Value {
    match value.kind {
        None | Some(Kind::NullValue(_)) => serde_json::Value::Null,
        Some(Kind::BoolValue(switch)) => switch.into(),
        // Whole numbers stay integers.
        #[expect(clippy::cast_possible_truncation, reason = "it is a whole number that fits")]
        Some(Kind::NumberValue(number)) if number.fract() == 0.0 && number.abs() < 9e15 => {
            (number as i64).into()
        }
        Some(Kind::NumberValue(number)) => number.into(),
        Some(Kind::StringValue(text)) => text.into(),
        Some(Kind::ListValue(list)) => list.values.into_iter().map(json).collect(),
        Some(Kind::StructValue(members)) => {
            let members = members.fields.into_iter().map(|(name, value)| (name, json(value)));
            serde_json::Value::Object(members.collect())
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{BYTES_VALUE, any, body, shown, stored};
    use crate::tables::Job;
    use prost::Message;

    fn job(json: &str) -> serde_json::Result<Job> {
        let data = stored(Some(serde_json::from_str(json)?))?;
        Ok(Job { is_json: true, data, ..Job::default() })
    }

    #[test]
    fn every_digit_reaches_both_protocols() {
        let job = job(r#"{ "id": 1234567890123456789, "a": [1, -2.50, "x \" y\\", null, true],
            "sum": 0.1234567890123456789 }"#)
        .unwrap();
        let text = r#"{"id":1234567890123456789,"a":[1,-2.50,"x \" y\\",null,true],"sum":0.1234567890123456789}"#;
        assert_eq!((body(&job), shown(&job).unwrap().get()), (text.into(), text));

        let any = any(&job);
        let over_grpc = Job { data_type: any.type_url, data: any.value, ..Job::default() };
        let expected = serde_json::json!({
            "id": "1234567890123456789", "a": [1, -2.5, "x \" y\\", null, true], "sum": "0.1234567890123456789",
        });
        assert_eq!(
            shown(&over_grpc).unwrap().get().parse::<serde_json::Value>().unwrap(),
            expected
        );
    }

    #[test]
    fn deep_nesting_is_refused() {
        assert!(job(&("[".repeat(10_000) + &"]".repeat(10_000))).is_err());
    }

    #[test]
    fn an_http_app_gets_the_content_of_wrapped_bytes() {
        let data = b"hello".to_vec().encode_to_vec();
        assert_eq!(body(&Job { data_type: BYTES_VALUE.into(), data, ..Job::default() }), b"hello");
    }
}
