//! The requests and responses of the schema registry.

use crate::{Kind, Reference, Registered, Schema};
use outrigger_resources::json::Json;
use outrigger_server::{any_case, http::query::Parameter, parameters};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use serde_json::Value;

any_case! {
    /// A schema.
    SchemaBody<'a> {
        /// The text of the schema, as a string. It is required.
        text: Value = "schema",
        /// Its language: `AVRO`, which is the default, `JSON` or `PROTOBUF`.
        kind: String = "schemaType",
        /// The schemas that it refers to: a list of objects with `name`, `subject` and `version`.
        references: Value = "references",
        /// A CEL expression over `data` that converts payloads of the previous version.
        upcast: String = "upcast",
        /// Rules are not supported, so a rule set must be empty.
        rules: Value = "ruleSet",
    }
}

any_case! {
    /// A compatibility level to set.
    ConfigBody<'a> {
        /// The level, such as `BACKWARD`, `FULL_TRANSITIVE` or `NONE`.
        level: String = "compatibility",
        /// Rules are not supported, so a rule set must be empty.
        default_rules: Value = "defaultRuleSet",
        /// Rules are not supported, so a rule set must be empty.
        override_rules: Value = "overrideRuleSet",
    }
}

parameters! {
    /// Which subjects to list.
    SubjectSelection {
        /// Only subjects whose names begin with this are listed.
        prefix: Parameter = "subjectPrefix",
        /// With `true`, deleted subjects are listed too.
        deleted: Parameter<bool> = "deleted",
        /// With `true`, only deleted subjects are listed.
        deleted_only: Parameter<bool> = "deletedOnly",
        /// How many entries are skipped.
        offset: Parameter<u32> = "offset",
        /// The most entries. A negative number means no limit.
        limit: Parameter<i32> = "limit",
    }
}

parameters! {
    /// Which versions of a subject to list.
    VersionSelection {
        /// With `true`, deleted versions are listed too.
        deleted: Parameter<bool> = "deleted",
        /// With `true`, only deleted versions are listed.
        deleted_only: Parameter<bool> = "deletedOnly",
        /// How many entries are skipped.
        offset: Parameter<u32> = "offset",
        /// The most entries. A negative number means no limit.
        limit: Parameter<i32> = "limit",
    }
}

parameters! {
    /// Which schemas to list.
    SchemaSelection {
        /// Only versions of subjects whose names begin with this are listed.
        prefix: Parameter = "subjectPrefix",
        /// With `true`, deleted versions are listed too.
        deleted: Parameter<bool> = "deleted",
        /// With `true`, only the newest version of each subject is listed.
        latest_only: Parameter<bool> = "latestOnly",
        /// How many entries are skipped.
        offset: Parameter<u32> = "offset",
        /// The most entries. A negative number means no limit.
        limit: Parameter<i32> = "limit",
    }
}

parameters! {
    /// How a schema is returned.
    FormatQuery {
        /// With `serialized`, a Protobuf schema is returned as a file descriptor in Base64.
        format: Parameter = "format",
    }
}

parameters! {
    /// How a version is found and returned.
    VersionQuery {
        /// With `true`, a deleted version is found too.
        deleted: Parameter<bool> = "deleted",
        /// With `serialized`, a Protobuf schema is returned as a file descriptor in Base64.
        format: Parameter = "format",
    }
}

parameters! {
    /// How the text or the uses of a schema are returned.
    UseQuery {
        /// With `serialized`, a Protobuf schema is returned as a file descriptor in Base64.
        format: Parameter = "format",
        /// With `true`, deleted versions count too.
        deleted: Parameter<bool> = "deleted",
        /// How many entries are skipped.
        offset: Parameter<u32> = "offset",
        /// The most entries. A negative number means no limit.
        limit: Parameter<i32> = "limit",
    }
}

parameters! {
    /// How something is deleted.
    DeleteQuery {
        /// With `true`, what is deleted already is deleted permanently.
        permanent: Parameter<bool> = "permanent",
    }
}

parameters! {
    /// Which compatibility level is returned.
    LevelQuery {
        /// With `true`, a subject without a level of its own has the global one.
        default_to_global: Parameter<bool> = "defaultToGlobal",
    }
}

/// Whether a query sets `flag`. Python's client writes `True`.
pub(super) fn is_set(flag: &Parameter<bool>) -> bool {
    flag.get().is_some_and(|value| value.eq_ignore_ascii_case("true"))
}

/// An empty object, which tells a client that the registry is there.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SchemaRegistryRoot {}

/// A schema.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SchemaDefinition {
    /// Its text.
    pub schema: String,
    /// Its language: `JSON` or `PROTOBUF`. It is absent for Avro, as the oldest clients expect.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub schema_type: Option<String>,
    /// The schemas that it refers to.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub references: Vec<SchemaReference>,
}

impl From<Schema> for SchemaDefinition {
    fn from(schema: Schema) -> Self {
        let kind = Some(schema.kind()).filter(|kind| *kind != Kind::Avro);
        let reference =
            |Reference { name, subject, version }| SchemaReference { name, subject, version };
        Self {
            schema: schema.text,
            schema_type: kind.map(|kind| kind.name().to_owned()),
            references: schema.references.into_iter().map(reference).collect(),
        }
    }
}

/// A schema that another one refers to.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SchemaReference {
    /// Its name in the referring schema: a type in Avro, a URI in JSON Schema, a file in Protobuf.
    pub name: String,
    /// The subject that has it.
    pub subject: String,
    /// Its version in that subject.
    pub version: u32,
}

/// A version of a subject, with its schema.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SchemaVersion {
    /// The subject.
    pub subject: String,
    /// The version, counted from 1.
    pub version: u32,
    /// The id of the schema, which is the same in all subjects that have it.
    pub id: u32,
    /// The schema.
    #[serde(flatten)]
    pub definition: SchemaDefinition,
    /// The CEL expression that converts payloads of the previous version.
    #[serde(skip_serializing_if = "String::is_empty")]
    pub upcast: String,
}

impl From<Registered> for SchemaVersion {
    fn from(Registered { subject, version, id, schema, upcast }: Registered) -> Self {
        Self { subject, version, id, definition: schema.into(), upcast }
    }
}

/// The text of a schema: embedded as JSON if it is JSON, and a string otherwise.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SchemaText(Json);

impl From<Schema> for SchemaText {
    fn from(schema: Schema) -> Self {
        Self(Json::or_text(schema.text.as_bytes()))
    }
}

/// The id of a registered schema.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SchemaId {
    /// The id.
    pub id: u32,
}

/// The part of a schema's record that the path names.
#[derive(Debug, Serialize, JsonSchema)]
#[serde(untagged)]
pub enum SchemaUse {
    /// For `schema`: its text.
    Text(SchemaText),
    /// For `subjects`: the subjects that have it.
    Subjects(Vec<String>),
    /// For `versions`: the versions that have it.
    Versions(Vec<SubjectVersion>),
}

/// A version of a subject.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SubjectVersion {
    /// The subject.
    pub subject: String,
    /// The version.
    pub version: u32,
}

/// A compatibility level.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct SchemaLevel {
    /// The level, such as `BACKWARD`.
    pub compatibility_level: String,
}

/// A compatibility level that has been set.
#[derive(Debug, Serialize, JsonSchema)]
pub struct NewSchemaLevel {
    /// The level, such as `BACKWARD`.
    pub compatibility: String,
}

/// The mode of the registry.
#[derive(Debug, Serialize, JsonSchema)]
pub struct SchemaMode {
    /// It is always `READWRITE`.
    pub mode: &'static str,
}

/// Whether a schema is compatible with a subject.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct SchemaVerdict {
    /// Whether it is.
    pub is_compatible: bool,
    /// The incompatibilities.
    pub messages: Vec<String>,
}
