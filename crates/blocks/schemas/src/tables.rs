//! The key space tables and records of this crate. It owns the table numbers `0x0800` to `0x08ff`; a number is never
//! reused.
//!
//! | number | key | value |
//! |---|---|---|
//! | `0x0800` | id | [`Schema`] |
//! | `0x0801` | digest of a schema | [`Id`]: it is known |
//! | `0x0802` | subject, version | [`Version`] |
//! | `0x0803` | subject; empty for all others | [`Level`] |

use bytes::Bytes;
use outrigger_keyspace::Table;

/// The longest name of a subject.
pub(crate) const SUBJECT_BYTES_MAX: usize = 1024;

pub(crate) const SCHEMAS: Table<(u32,), Schema> = Table::new(0x0800);
pub(crate) const DIGESTS: Table<(Bytes,), Id> = Table::new(0x0801);
pub(crate) const VERSIONS: Table<(String, u32), Version> = Table::new(0x0802);
pub(crate) const LEVELS: Table<(String,), Level> = Table::new(0x0803);

/// The language of a schema.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Enumeration)]
#[repr(i32)]
pub enum Kind {
    /// Avro.
    Avro = 0,
    /// JSON Schema.
    Json = 1,
    /// Protobuf.
    Protobuf = 2,
}

/// A schema as it was registered.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub struct Schema {
    /// Its language.
    #[prost(enumeration = "Kind", tag = "1")]
    pub kind: i32,
    /// Its text.
    #[prost(string, tag = "2")]
    pub text: String,
    /// The schemas that it refers to.
    #[prost(message, repeated, tag = "3")]
    pub references: Vec<Reference>,
    /// All its versions were deleted permanently. The record is empty, and stays so that its id is not reused.
    #[prost(bool, tag = "4")]
    pub is_erased: bool,
}

/// A reference to another schema.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord, Hash, prost::Message)]
pub struct Reference {
    /// Its name in the referring schema: a type in Avro, a URI in JSON Schema, a file in Protobuf.
    #[prost(string, tag = "1")]
    pub name: String,
    /// The subject that has it.
    #[prost(string, tag = "2")]
    pub subject: String,
    /// Its version in that subject.
    #[prost(uint32, tag = "3")]
    pub version: u32,
}

#[derive(Clone, Copy, PartialEq, Eq, prost::Message)]
pub(crate) struct Id {
    #[prost(uint32, tag = "1")]
    pub(crate) id: u32,
}

/// A version of a subject.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Version {
    #[prost(uint32, tag = "1")]
    pub(crate) id: u32,
    /// A deleted version is neither listed nor compared with; its number is not reused.
    #[prost(bool, tag = "2")]
    pub(crate) is_deleted: bool,
    /// The step that converts payloads of the previous version; empty for none.
    #[prost(string, tag = "3")]
    pub(crate) upcast: String,
    /// How many versions directly before it were already deleted when it was registered. The one before these is its previous.
    #[prost(uint32, tag = "4")]
    pub(crate) skipped: u32,
    /// It was deleted, and then deleted permanently. The record stays for its number, and for the upcasts that pass it.
    #[prost(bool, tag = "5")]
    pub(crate) is_erased: bool,
    /// When it was registered; 0 if 0.2 or 0.3 has done that.
    #[prost(uint64, tag = "6")]
    pub(crate) registered_ms: u64,
}

/// The compatibility level of a subject.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Level {
    /// As clients spell it.
    #[prost(string, tag = "1")]
    pub(crate) name: String,
}
