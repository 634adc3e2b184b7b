//! One type for a parsed schema of any format: Avro, JSON Schema or Protobuf.

mod avro;
mod json;
mod protobuf;

use crate::tables::Kind;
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
    pub(crate) fn parse(kind: Kind, text: &str, referenced: &Referenced) -> Result<Self, String> {
        Ok(match kind {
            Kind::Avro => Self::Avro(avro::Avro::parse(text, referenced)?),
            Kind::Json => Self::Json(json::Json::parse(text, referenced)?),
            Kind::Protobuf => Self::Protobuf(protobuf::Protobuf::parse(text, referenced)?),
        })
    }

    /// Whether a reader with this schema can read all data written with `written`, or why not.
    pub(crate) fn reads(&self, written: &Self) -> Result<(), String> {
        match (self, written) {
            (Self::Avro(this), Self::Avro(written)) => this.reads(written),
            (Self::Json(this), Self::Json(written)) => this.reads(written),
            (Self::Protobuf(this), Self::Protobuf(written)) => this.reads(written),
            _ => Err("they are in different languages".to_owned()),
        }
    }

    /// Validates `value`; the error says what does not match.
    pub(crate) fn check(&self, value: &Value) -> Result<(), String> {
        match self {
            Self::Avro(this) => this.check(value),
            Self::Json(this) => this.check(value),
            Self::Protobuf(this) => this.check(value),
        }
    }
}

/// The normalized text by which equal schemas are recognised: JSON without whitespace, other text trimmed.
pub(crate) fn comparable(kind: Kind, text: &str) -> String {
    let read = || serde_json::from_str::<Value>(text).ok().map(|value| value.to_string());
    let compact = if kind == Kind::Protobuf { None } else { read() };
    compact.unwrap_or_else(|| text.trim().to_owned())
}
