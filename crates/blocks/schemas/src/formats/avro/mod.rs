//! Avro schemas, by the specification (1.12): their types, and which values these allow.
//!
//! A named type is kept once, in a list, wherever it is defined: in place, elsewhere in the schema, or in a referenced
//! one. So neither comparisons nor validation depend on where a definition stands or how its name is spelled.

mod flatten;
mod parse;
mod resolve;
mod validate;

pub use flatten::{FlattenError, flatten_avro};

use super::{Incompatibility, InvalidSchema, InvalidValue, Referenced};
use serde_json::Value;
use std::collections::BTreeSet;
use validate::Unions;

#[derive(Debug)]
pub(crate) struct Avro {
    root: Type,
    named: Vec<Named>,
}

#[derive(Debug, PartialEq)]
enum Type {
    Null,
    Boolean,
    Int(Option<TimeUnit>),
    Long(Option<TimeUnit>),
    Float,
    Double,
    Bytes(Option<Decimal>),
    String {
        is_uuid: bool,
    },
    Array(Box<Type>),
    Map(Box<Type>),
    Union(Vec<Type>),
    /// An index of [`Avro::named`].
    Named(usize),
}

/// What a date, time or timestamp counts, such as `milliseconds`.
type TimeUnit = &'static str;

/// The logical type `decimal`.
#[derive(Clone, Copy, Debug, PartialEq)]
struct Decimal {
    precision: u64,
    scale: u64,
}

#[derive(Debug, PartialEq)]
struct Named {
    /// With its namespace, as are the aliases.
    name: String,
    aliases: BTreeSet<String>,
    shape: Shape,
}

#[derive(Debug, PartialEq)]
enum Shape {
    Record(Vec<Field>),
    Enum { symbols: BTreeSet<String>, has_default: bool },
    Fixed { size: u64, decimal: Option<Decimal> },
}

#[derive(Debug, PartialEq)]
struct Field {
    name: String,
    aliases: BTreeSet<String>,
    kind: Type,
    default: Option<Value>,
}

impl Avro {
    pub(super) fn parse(text: &str, referenced: &Referenced) -> Result<Self, InvalidSchema> {
        let schema = parse::schema(text, referenced)?;
        validate::defaults(&schema)?;
        Ok(schema)
    }

    pub(super) fn reads(&self, written: &Self) -> Result<(), Incompatibility> {
        resolve::reads(self, written)
    }

    pub(super) fn check(&self, value: &Value) -> Result<(), InvalidValue> {
        validate::payload(self, value, Unions::Bare)
    }

    pub(super) fn check_wrapped(&self, value: &Value) -> Result<(), InvalidValue> {
        validate::payload(self, value, Unions::Wrapped)
    }
}

impl Type {
    /// Its name in a schema; `named` are that schema's named types.
    fn name<'a>(&self, named: &'a [Named]) -> &'a str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Int(_) => "int",
            Self::Long(_) => "long",
            Self::Float => "float",
            Self::Double => "double",
            Self::Bytes(_) => "bytes",
            Self::String { .. } => "string",
            Self::Array(_) => "array",
            Self::Map(_) => "map",
            Self::Union(_) => "union",
            Self::Named(index) => &named[*index].name,
        }
    }

    /// Its name for messages, which for a union lists the branches.
    fn describe(&self, named: &[Named]) -> String {
        let Self::Union(branches) = self else { return self.name(named).to_owned() };
        let names: Vec<&str> = branches.iter().map(|branch| branch.name(named)).collect();
        format!("[{}]", names.join(", "))
    }
}

/// The namespace and the simple name of a full name.
fn split(name: &str) -> (&str, &str) {
    name.rsplit_once('.').unwrap_or(("", name))
}
