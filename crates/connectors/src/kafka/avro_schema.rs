//! Reduces an Avro schema to what the encoding of its values depends on.
//!
//! The library refuses much that registries and Java's parser accept, and records with such a schema would count as damaged. So it is
//! shown no names of types, defaults, aliases or documentation.

use apache_avro::{
    AvroResult,
    validator::{
        EnumSymbolNameValidator, RecordFieldNameValidator, set_enum_symbol_name_validator,
        set_record_field_name_validator,
    },
};
use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use outrigger_schemas::flatten_avro;
use serde_json::Value as Json;

/// The attribute that has the declaration of a decimal: on a `fixed`, or on the field, array or map that holds the `bytes`.
pub(super) const DECIMAL: &str = "outrigger.decimal";
/// The attribute of a field, array or map that lists the [`LOGICAL_BRANCHES`] of its union.
pub(super) const BRANCHES: &str = "outrigger.branches";
/// The branches that Dapr's Avro JSON names by their type and their logical type.
const LOGICAL_BRANCHES: [&str; 6] = [
    "long.timestamp-millis",
    "long.timestamp-micros",
    "long.time-micros",
    "int.time-millis",
    "int.date",
    "bytes.decimal",
];
/// The attribute that has the default of a field.
pub(super) const DEFAULT: &str = "outrigger.default";
const PRIMITIVES: [&str; 8] =
    ["null", "boolean", "int", "long", "float", "double", "bytes", "string"];

/// A schema that cannot be joined with its references.
#[derive(Debug, thiserror::Error)]
#[error("{0}")]
pub(super) struct InvalidSchema(Box<dyn std::error::Error + Send + Sync>);

struct AnyName;

impl EnumSymbolNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

impl RecordFieldNameValidator for AnyName {
    fn validate(&self, _: &str) -> AvroResult<()> {
        Ok(())
    }
}

/// `schema` with the types of its `references`, for the library. It is the `type` of a field without a name.
pub(super) fn library_schema(schema: &str, references: &[String]) -> Result<Json, InvalidSchema> {
    // Only the first call sets them.
    drop(set_enum_symbol_name_validator(Box::new(AnyName)));
    drop(set_record_field_name_validator(Box::new(AnyName)));
    let flat = flatten_avro(schema, references).map_err(|error| InvalidSchema(error.into()))?;
    let field = Json::from_iter([("type", flat)]);
    Ok(holder(&field, "type", std::iter::empty()))
}

/// A name that the library accepts, from which [`real_name`] follows.
fn library_name(name: &str) -> String {
    format!("_{}", URL_SAFE_NO_PAD.encode(name).replace('_', "_u").replace('-', "_h"))
}

pub(super) fn real_name(name: &str) -> String {
    let encoded = name.get(1..).unwrap_or_default().replace("_h", "-").replace("_u", "_");
    String::from_utf8_lossy(&URL_SAFE_NO_PAD.decode(encoded).unwrap_or_default()).into_owned()
}

fn reduced(schema: &Json) -> Json {
    let name = || ("name", library_name(schema["name"].as_str().unwrap_or_default()).into());
    let kept = |member| (member, schema[member].clone());
    match (schema, schema["type"].as_str()) {
        (Json::Array(branches), _) => branches.iter().map(reduced).collect(),
        (Json::String(name), _) if !PRIMITIVES.contains(&&**name) => library_name(name).into(),
        (_, Some("record" | "error")) => {
            let fields = schema["fields"].as_array().into_iter().flatten().map(|field| {
                let default = field.get("default").map(|default| (DEFAULT, default.clone()));
                holder(field, "type", [("name", field["name"].clone())].into_iter().chain(default))
            });
            Json::from_iter([("type", "record".into()), name(), ("fields", fields.collect())])
        }
        (_, Some("enum")) => Json::from_iter([kept("type"), name(), kept("symbols")]),
        (_, Some("fixed")) => [kept("type"), name(), kept("size")]
            .into_iter()
            .chain(decimal(schema, "fixed"))
            .collect(),
        (_, Some("array")) => holder(schema, "items", [kept("type")].into_iter()),
        (_, Some("map")) => holder(schema, "values", [kept("type")].into_iter()),
        (_, Some(primitive)) => primitive.into(),
        (other, None) => other.clone(),
    }
}

/// A field, array or map with these `members`, and the type that it has under `held`.
fn holder(
    schema: &Json,
    held: &'static str,
    members: impl Iterator<Item = (&'static str, Json)>,
) -> Json {
    let mark = decimal(&schema[held], "bytes");
    let name = |branch: &Json| {
        let name = format!("{}.{}", branch["type"].as_str()?, branch["logicalType"].as_str()?);
        LOGICAL_BRANCHES.contains(&&*name).then_some(name)
    };
    let names = schema[held]
        .as_array()
        .map(|branches| (BRANCHES, branches.iter().filter_map(name).collect()));
    members.chain(mark).chain(names).chain([(held, reduced(&schema[held]))]).collect()
}

/// The attribute [`DECIMAL`], if `kind` or one of its branches is a decimal of the `underlying` type.
fn decimal(kind: &Json, underlying: &str) -> Option<(&'static str, Json)> {
    match kind {
        Json::Array(branches) => branches.iter().find_map(|branch| decimal(branch, underlying)),
        _ => (kind["logicalType"] == "decimal" && kind["type"] == underlying)
            .then(|| (DECIMAL, kind.clone())),
    }
}
