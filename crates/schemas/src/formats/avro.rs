//! Avro schemas: parsing, compatibility and validation, with the `apache-avro` crate.

use super::Referenced;
use apache_avro::{Schema, schema_compatibility::SchemaCompatibility, types};
use serde_json::Value;
use std::collections::HashMap;

#[derive(Debug)]
pub(crate) struct Avro(Schema);

impl Avro {
    pub(super) fn parse(text: &str, referenced: &Referenced) -> Result<Self, String> {
        let read = |text: &str| {
            serde_json::from_str::<Value>(text).map_err(|error| format!("it is not JSON: {error}"))
        };
        let named = referenced.iter().map(|(name, text)| Ok((name.as_str(), read(text)?)));
        let mut named = named.collect::<Result<HashMap<_, _>, String>>()?;
        let mut schema = read(text)?;
        inline_references(&mut schema, &mut named);
        Schema::parse(schema).map(Self).map_err(|error| error.to_string())
    }

    pub(super) fn reads(&self, written: &Self) -> Result<(), String> {
        let read = SchemaCompatibility::can_read(&written.0, &self.0);
        read.map(drop).map_err(|error| error.to_string())
    }

    pub(super) fn check(&self, value: &Value) -> Result<(), String> {
        let value = types::Value::try_from(value.clone()).map_err(|error| error.to_string())?;
        value.resolve(&self.0).map(drop).map_err(|error| error.to_string())
    }
}

/// Replaces the first use of each referenced name with its schema.
fn inline_references(schema: &mut Value, named: &mut HashMap<&str, Value>) {
    match schema {
        Value::String(name) => {
            if let Some(mut other) = named.remove(name.as_str()) {
                inline_references(&mut other, named);
                *schema = other;
            }
        }
        Value::Array(union) => union.iter_mut().for_each(|one| inline_references(one, named)),
        Value::Object(members) => {
            for place in ["type", "items", "values"] {
                if let Some(inner) = members.get_mut(place) {
                    inline_references(inner, named);
                }
            }
            for field in
                members.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten()
            {
                if let Some(inner) = field.get_mut("type") {
                    inline_references(inner, named);
                }
            }
        }
        _ => {}
    }
}
