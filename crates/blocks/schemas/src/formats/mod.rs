//! One type for a parsed schema of any format: Avro, JSON Schema or Protobuf.

mod avro;
mod errors;
mod json;
mod protobuf;

pub use avro::{FlattenError, flatten_avro};
pub(crate) use errors::{Incompatibility, InvalidSchema, InvalidValue};

use crate::tables::Kind;
use outrigger_resources::json::Json;
use serde_json::Value;

/// The name and text of each schema that a schema refers to.
pub(crate) type Referenced = [(String, String)];

/// A schema that can be compared and checked against.
#[derive(Debug)]
pub(crate) enum Parsed {
    Avro(avro::Avro),
    Json(json::Json),
    Protobuf(protobuf::Protobuf),
}

impl Parsed {
    /// Parses a schema; the error says why it is invalid.
    pub(crate) fn parse(
        kind: Kind,
        text: &str,
        referenced: &Referenced,
    ) -> Result<Self, InvalidSchema> {
        let parsed = match kind {
            Kind::Avro => avro::Avro::parse(text, referenced).map(Self::Avro),
            Kind::Json => json::Json::parse(text, referenced).map(Self::Json),
            Kind::Protobuf => protobuf::Protobuf::parse(text, referenced).map(Self::Protobuf),
        };
        parsed.map_err(|cause| match Kind::of(text).filter(|apparent| *apparent != kind) {
            Some(apparent) => InvalidSchema::OtherKind { kind, apparent, cause: Box::new(cause) },
            None => cause,
        })
    }

    /// For Protobuf, the source in a fixed layout.
    pub(crate) fn source(&self) -> Option<String> {
        if let Self::Protobuf(this) = self { Some(this.source()) } else { None }
    }

    /// For Protobuf, the descriptor in Base64.
    pub(crate) fn serialized(&self) -> Option<String> {
        if let Self::Protobuf(this) = self { Some(this.serialized()) } else { None }
    }

    /// Whether a reader with this schema can read all data written with `written`, or why not.
    pub(crate) fn reads(&self, written: &Self) -> Result<(), Incompatibility> {
        match (self, written) {
            (Self::Avro(this), Self::Avro(written)) => this.reads(written),
            (Self::Json(this), Self::Json(written)) => this.reads(written),
            (Self::Protobuf(this), Self::Protobuf(written)) => this.reads(written),
            _ => Err(Incompatibility::OtherKind),
        }
    }

    /// Validates `value`; the error says what does not match.
    pub(crate) fn check(&self, value: &Value) -> Result<(), InvalidValue> {
        match self {
            Self::Avro(this) => this.check(value),
            Self::Json(this) => this.check(value),
            Self::Protobuf(this) => this.check(value),
        }
    }

    /// Whether `value` is valid in Avro's JSON encoding, where a union names its branch.
    pub(crate) fn allows_wrapped(&self, value: &Value) -> bool {
        matches!(self, Self::Avro(this) if this.check_wrapped(value).is_ok())
    }
}

/// A text that names no language of schemas.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{0:?} is not a schema type: use one of AVRO, JSON and PROTOBUF")]
pub struct UnknownKind(String);

impl Kind {
    /// Its name as a `schemaType`.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            Self::Avro => "AVRO",
            Self::Json => "JSON",
            Self::Protobuf => "PROTOBUF",
        }
    }

    /// The language with this name, in any case.
    ///
    /// # Errors
    /// If there is none.
    pub fn named(name: &str) -> Result<Self, UnknownKind> {
        let mut all = [Self::Avro, Self::Json, Self::Protobuf].into_iter();
        all.find(|kind| kind.name().eq_ignore_ascii_case(name))
            .ok_or_else(|| UnknownKind(name.to_owned()))
    }

    /// The language that `text` appears to be in; `None` if it could be in several, as `{"type": "string"}`, or in none.
    #[must_use]
    pub fn of(text: &str) -> Option<Self> {
        const OF_JSON: [&str; 9] = [
            "$schema",
            "$id",
            "$ref",
            "$defs",
            "properties",
            "required",
            "allOf",
            "anyOf",
            "oneOf",
        ];

        let Ok(schema) = json_of(text) else {
            let declares = |line: &str| {
                ["syntax", "message ", "enum "].iter().any(|word| line.trim().starts_with(word))
            };
            let is_protobuf = text.lines().any(declares) || is_descriptor(text);
            return is_protobuf.then_some(Self::Protobuf);
        };
        match schema["type"].as_str() {
            Some("record" | "enum" | "fixed" | "map") => Some(Self::Avro),
            Some("object" | "integer" | "number") => Some(Self::Json),
            _ if schema.is_array() || schema.is_string() => Some(Self::Avro),
            _ => OF_JSON.iter().any(|word| schema.get(word).is_some()).then_some(Self::Json),
        }
    }
}

/// Whether `text` is a compiled Protobuf file in Base64.
pub(crate) fn is_descriptor(text: &str) -> bool {
    protobuf::descriptor(text).is_some()
}

fn json_of(text: &str) -> Result<Value, InvalidSchema> {
    serde_json::from_str(text).map_err(|error| InvalidSchema::NotJson(error.to_string()))
}

/// The normalized text by which equal schemas are recognised: JSON without whitespace, other text trimmed.
pub(crate) fn comparable(kind: Kind, text: &str) -> String {
    let read = || {
        let rounded = json_of(text).ok()?;
        let exact = serde_json::from_str::<Json>(text).ok()?;
        let mut loses_digits = false;
        exact.to_value(&mut |number| {
            let rounded = json_of(number.get()).unwrap_or_default();
            loses_digits |= digits(number.get()) != digits(&rounded.to_string());
            rounded
        });
        Some(if loses_digits { exact.to_string() } else { rounded.to_string() })
    };
    let compact = if kind == Kind::Protobuf { None } else { read() };
    compact.unwrap_or_else(|| text.trim().to_owned())
}

/// The significant digits of a JSON number.
fn digits(number: &str) -> String {
    let mantissa = number.split(['e', 'E']).next().unwrap_or_default();
    mantissa.replace(['-', '.'], "").trim_matches('0').to_owned()
}

#[cfg(test)]
#[test]
fn a_schema_keeps_the_digits_of_its_numbers() {
    for (number, kept) in [("1.50", "1.5"), ("1E3", "1000.0"), ("9999999999999999.99", "")] {
        let kept = if kept.is_empty() { number } else { kept };
        let text = comparable(Kind::Json, &format!("{{ \"maximum\": {number} }}"));
        assert_eq!(text, format!("{{\"maximum\":{kept}}}"));
    }
}
