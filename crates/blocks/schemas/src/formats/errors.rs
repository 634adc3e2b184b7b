//! The three verdicts of a format: on a schema, on two schemas, and on a value. Where a library decides, its own words are kept.

use crate::tables::Kind;
use std::fmt::Display;

/// Why a text is not a valid schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidSchema {
    #[error("it is not JSON: {0}")]
    NotJson(String),
    #[error("{0}")]
    Library(String),
    #[error("it was read as {}, but looks like the schemaType {} ({cause})", kind.name(), apparent.name())]
    OtherKind { kind: Kind, apparent: Kind, cause: Box<Self> },
    #[error("{place}: {cause}")]
    Within { place: String, cause: Box<Self> },

    // Avro
    #[error("{0} has two different definitions")]
    TwoDefinitions(String),
    #[error("{0} is not a type: names of types are in quotes")]
    NoType(String),
    #[error(
        "the type {0:?} is not one of Avro's, and neither the schema nor its references define it"
    )]
    UnknownType(String),
    #[error("a type {0} is defined by an object with \"type\" and \"name\"")]
    UnnamedType(String),
    #[error("a field has no \"name\"")]
    UnnamedField,
    #[error("{0:?} is not a name: it has letters, digits and _, and no digit first")]
    MalformedName(String),
    #[error("it has {0} twice")]
    RepeatedName(String),
    #[error("a union contains another union")]
    NestedUnion,
    #[error("a union has {0} twice")]
    RepeatedBranch(String),
    #[error("{0:?} is missing")]
    MissingMember(&'static str),
    #[error("{member:?} is not {expected}")]
    MalformedMember { member: &'static str, expected: &'static str },
    #[error("its default is not one of its symbols")]
    UnknownDefault,
    #[error("{record}: the default of the field {field}: {cause}")]
    Default { record: String, field: String, cause: InvalidValue },

    // Protobuf
    #[error("its syntax is neither proto2 nor proto3: editions are not supported")]
    Syntax,
    #[error("it is nested deeper than {0}")]
    TooDeep(usize),
    #[error("{0} is not the entry of a map")]
    MalformedMap(String),
    #[error("it is empty")]
    Empty,
}

impl InvalidSchema {
    /// Says in which part of the schema it is.
    pub(super) fn within(self, place: impl Display) -> Self {
        Self::Within { place: place.to_string(), cause: Box::new(self) }
    }
}

/// Why a reader with one schema cannot read all that was written with another.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Incompatibility {
    #[error("they are in different languages")]
    OtherKind,
    #[error("the schemas are too complex to check for compatibility")]
    TooComplex,
    #[error("{0}")]
    Library(String),

    // Avro
    #[error("{written} cannot be read as {read}")]
    Type { written: String, read: String },
    #[error("{written} cannot be read as {read}, which has no such alias")]
    Name { written: String, read: String },
    #[error("a time in {written} cannot be read as one in {read}")]
    TimeUnit { written: &'static str, read: &'static str },
    #[error("{name} lacks the symbol {symbol} and a default")]
    MissingSymbol { name: String, symbol: String },
    #[error("{name} has {read} bytes, and was written with {written}")]
    Size { name: String, written: u64, read: u64 },
    #[error("{0} is another kind of type than was written")]
    Shape(String),
    #[error("the field stands for both {0} and {1}")]
    AmbiguousField(String, String),
    #[error("the field was not written, and has no default")]
    NoDefault,
    #[error("{record}.{field}: {cause}")]
    InField { record: String, field: String, cause: Box<Self> },

    // JSON Schema
    #[error("it refuses what {0} describes")]
    Refuses(String),
    #[error("it refuses some of the values that the other allows")]
    RefusesSome,

    // Protobuf
    #[error("the package {written:?} has become {read:?}")]
    Package { written: String, read: String },
    #[error("the message {0} is missing")]
    MissingMessage(String),
    #[error("the field {field} of {message} {change}")]
    Field { message: String, field: String, change: FieldChange },
    #[error(
        "the fields {} and {} of {message} could be set together, and now share the oneof {oneof}", fields[0], fields[1]
    )]
    SharedOneof { message: String, fields: [String; 2], oneof: String },
    #[error("the extension {extension} of {message} has another type")]
    Extension { message: String, extension: String },
}

/// How a field of a Protobuf message has changed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum FieldChange {
    #[error("has become required")]
    Required,
    #[error("is missing")]
    Missing,
    #[error("has another type")]
    Type,
    #[error("is repeated in one of them only")]
    Repetition,
}

/// Why a value does not match a schema.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum InvalidValue {
    #[error("{0}")]
    Library(String),
    #[error("{cause} at {pointer}")]
    At { pointer: String, cause: Box<Self> },

    // Avro
    #[error("the field {0} is missing")]
    MissingField(String),
    #[error("the value is not of type {0}")]
    Type(String),
    #[error("no branch fits")]
    NoBranch,

    // Protobuf
    #[error("the schema has no message")]
    NoMessage,
    #[error("the required field {0} is missing")]
    MissingRequiredField(String),
    #[error("{number} is no value of {enumeration}")]
    UnknownNumber { enumeration: String, number: i32 },
    #[error("{field}: {cause}")]
    InField { field: String, cause: Box<Self> },
}

impl InvalidValue {
    /// Says where in the value it is, by a JSON pointer, which is empty for the whole.
    pub(super) fn at(self, pointer: String) -> Self {
        if pointer.is_empty() { self } else { Self::At { pointer, cause: Box::new(self) } }
    }
}
