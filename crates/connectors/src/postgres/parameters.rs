//! The parameters of the SQL binding's statements: JSON values as text that the server reads.

use bytes::{BufMut, BytesMut};
use outrigger_resources::json::Json;
use serde_json::Value;
use std::error::Error;
use tokio_postgres::types::{Format, IsNull, Kind, ToSql, Type, to_sql_checked};

/// A value as text, for the server to read.
#[derive(Debug)]
pub(super) struct Text(Option<String>);

impl Text {
    /// `value` for a parameter of the type `kind`, if that is known.
    pub(super) fn of(value: Json, kind: Option<&Type>) -> Self {
        Self(match (value, kind.and_then(element_of)) {
            (Json::Array(elements), Some(element)) => Some(array_literal(elements, element)),
            (value, _) => (!value.is_null()).then(|| scalar(value, kind)),
        })
    }
}

impl ToSql for Text {
    fn to_sql(&self, _: &Type, out: &mut BytesMut) -> Result<IsNull, Box<dyn Error + Sync + Send>> {
        let Some(text) = &self.0 else { return Ok(IsNull::Yes) };
        out.put_slice(text.as_bytes());
        Ok(IsNull::No)
    }

    fn accepts(_: &Type) -> bool {
        true
    }

    fn encode_format(&self, _: &Type) -> Format {
        Format::Text
    }

    to_sql_checked!();
}

/// The text of one value. Some languages write every number with a fraction or an exponent, which the server refuses for an integer.
fn scalar(value: Json, kind: Option<&Type>) -> String {
    let text = value.into_text();
    let is_integer = kind.is_some_and(|kind| [Type::INT2, Type::INT4, Type::INT8].contains(kind));
    let literal = match kind {
        Some(&Type::INTERVAL) => interval(&text),
        _ if is_integer => whole_number(&text),
        _ => None,
    };
    literal.unwrap_or(text)
}

/// The digits of a whole number that is written with a fraction or an exponent.
fn whole_number(number: &str) -> Option<String> {
    let Some((digits, exponent)) = number.split_once(['e', 'E']) else {
        return number.trim_end_matches('0').strip_suffix('.').map(str::to_owned);
    };
    let (whole, fraction) = digits.split_once('.').unwrap_or((digits, ""));
    let fraction = fraction.trim_end_matches('0');
    let zeros = usize::from(exponent.parse::<u8>().ok()?).checked_sub(fraction.len())?;
    Some([whole, fraction, &"0".repeat(zeros)].concat())
}

/// The literal for an interval in the form in which a query returns it.
fn interval(json: &str) -> Option<String> {
    let parts: Value = serde_json::from_str(json).ok()?;
    let [months, days, micros] =
        ["Months", "Days", "Microseconds"].map(|unit| parts[unit].as_i64());
    Some(format!("{:+} months {:+} days {:+} microseconds", months?, days?, micros?))
}

/// Whether the text of `value` depends on the type of its parameter.
pub(super) fn needs_type(value: &Json) -> bool {
    match value {
        Json::Array(_) => true,
        Json::Plain(Value::Number(_)) | Json::Digits(_) => {
            whole_number(&value.to_string()).is_some()
        }
        Json::Object(members) => members.contains_key("Microseconds"),
        _ => false,
    }
}

/// The type of the elements, if `kind` is an array.
fn element_of(kind: &Type) -> Option<&Type> {
    match kind.kind() {
        Kind::Array(element) => Some(element),
        Kind::Domain(base) => element_of(base),
        _ => None,
    }
}

/// A list as the server writes arrays: `{"a",NULL}`.
fn array_literal(elements: Vec<Json>, kind: &Type) -> String {
    let is_json = [Type::JSON, Type::JSONB].contains(kind);
    let literal = |element| match element {
        Json::Array(inner) if !is_json => array_literal(inner, kind),
        element if element.is_null() => "NULL".to_owned(),
        element => {
            format!("\"{}\"", scalar(element, Some(kind)).replace('\\', r"\\").replace('"', "\\\""))
        }
    };
    let separator = if *kind == Type::BOX { ";" } else { "," };
    format!("{{{}}}", elements.into_iter().map(literal).collect::<Vec<_>>().join(separator))
}

pub(super) fn typed(values: &[Text]) -> Vec<(&(dyn ToSql + Sync), Type)> {
    values.iter().map(|value| (value as &(dyn ToSql + Sync), Type::UNKNOWN)).collect()
}

#[cfg(test)]
#[test]
fn a_value_is_written_as_its_type_wants_it() {
    let interval = r#"{"Months": 1, "Days": -2, "Microseconds": 3, "Valid": true}"#;
    for (json, kind, literal) in [
        ("5.0", Type::INT4, "5"),
        ("1.25e+18", Type::INT8, "1250000000000000000"),
        ("1.5", Type::INT8, "1.5"),
        (interval, Type::INTERVAL, "+1 months -2 days +3 microseconds"),
        (r#"["(1,1),(0,0)", "(2,2),(0,0)"]"#, Type::BOX_ARRAY, r#"{"(1,1),(0,0)";"(2,2),(0,0)"}"#),
    ] {
        let value = serde_json::from_str(json).unwrap();
        assert!(needs_type(&value) || json == literal, "{json}");
        assert_eq!(Text::of(value, Some(&kind)).0.unwrap(), literal);
    }
}
