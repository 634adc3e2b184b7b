//! # Schemas: a schema registry for events, with compatibility checks, validation and upcasting
//!
//! ```text
//!   register --> is it a schema? --> can it be read with the earlier ones, as the subject demands? --> a version, an id
//!   publish  --> Checker: does the payload match the newest version of the topic's subject?
//!   deliver  --> Checker: a payload of an earlier version is upcast to the newest
//! ```
//!
//! | file | what |
//! |---|---|
//! | `tables.rs` | the layout |
//! | `registry.rs` | [`Registry`]: subjects, their versions and how these may differ |
//! | `delete.rs` | deleting versions, softly and permanently |
//! | `references.rs` | schemas that refer to others |
//! | `compatibility.rs` | [`Compatibility`]: which earlier versions a new one is compared with, and in which direction |
//! | `formats/` | Avro, JSON Schema and Protobuf: parsing, comparing, checking payloads |
//! | `subject.rs` | [`Subject`]: validates payloads against the schemas of one topic |
//! | `checker.rs`, `senders.rs` | [`Checker`]: finds and caches subjects, also those of other namespaces |
//! | `last_known.rs` | a copy of the tables, for checks while the store is unavailable |
//! | `upcast.rs` | steps that convert a payload from one version to the next |
//! | [`api`], `command/` | the routes, and `outrigger schema` |
//!
//! Terms and rules follow Confluent's schema registry, whose clients work with this one.
#![forbid(unsafe_code)]

pub mod api;
mod block;
mod checker;
mod command;
mod compatibility;
mod delete;
mod error;
mod formats;
mod last_known;
mod references;
mod registry;
mod senders;
mod subject;
mod tables;
#[cfg(test)]
mod tests;
mod upcast;

pub use block::SchemasBlock;
pub use checker::Checker;
pub use compatibility::{Compatibility, UnknownCompatibility};
pub use error::SchemaError;
pub use formats::{FlattenError, UnknownKind, flatten_avro};
pub use registry::{NewSchema, Registered, Registry};
pub use senders::{ReceivedTopics, read_by_receivers};
pub use subject::{Mismatch, Subject};
pub use tables::{Kind, Reference, Schema};
