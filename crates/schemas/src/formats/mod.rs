//! One type for a parsed schema of any format: Avro, JSON Schema or Protobuf.

mod avro;
mod json;
mod protobuf;

use crate::tables::Kind;
use serde_json::Value;

/// The texts of the schemas that one refers to, by the names that it has for them.
pub(crate) type Referenced = [(String, String)];

/// A schema that can be compared and checked against.
#[derive(Debug)]
pub(crate) enum Parsed {
    Avro(avro::Avro),
    Json(json::Json),
    Protobuf(protobuf::Protobuf),
}

impl Parsed {
    /// Reads a schema, or says why it is none.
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

    /// Whether `value` is what the schema describes, or why not.
    pub(crate) fn check(&self, value: &Value) -> Result<(), String> {
        match self {
            Self::Avro(this) => this.check(value),
            Self::Json(this) => this.check(value),
            Self::Protobuf(this) => this.check(value),
        }
    }
}

/// The text by which equal schemas are known: JSON without its spaces, anything else as it is.
pub(crate) fn comparable(kind: Kind, text: &str) -> String {
    let read = || serde_json::from_str::<Value>(text).ok().map(|value| value.to_string());
    let compact = if kind == Kind::Protobuf { None } else { read() };
    compact.unwrap_or_else(|| text.trim().to_owned())
}
