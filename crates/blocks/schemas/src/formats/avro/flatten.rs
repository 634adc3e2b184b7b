//! One spelling for all the ways to write an Avro schema. It is not validated.

use super::{parse::full_name, split};

use serde_json::{Map, Value};
use std::collections::{BTreeMap, BTreeSet};

/// The most types within each other, references included.
const DEPTH_MAX: usize = 128;
const NAMED: [&str; 4] = ["record", "error", "enum", "fixed"];

/// Why an Avro schema cannot be flattened.
#[derive(Debug, thiserror::Error)]
pub enum FlattenError {
    /// The schema or one of its references is not JSON.
    #[error("it is not JSON: {0}")]
    NotJson(#[from] serde_json::Error),
    /// It has too many types within each other.
    #[error("its types are nested too deeply")]
    TooDeep,
}

/// The schema `text` with the types that it takes from `references`. Each named type is defined where it is used first, and has its
/// full name everywhere; a type without attributes is its name. Attributes with their default
/// value are left out; others, and unknown names, stay.
///
/// # Errors
/// If a text is not JSON, or the types are nested too deeply.
pub fn flatten_avro(text: &str, references: &[String]) -> Result<Value, FlattenError> {
    let own: Value = serde_json::from_str(text)?;
    let others = references
        .iter()
        .map(|text| serde_json::from_str(text))
        .collect::<Result<Vec<Value>, _>>()?;
    let mut types = Types::default();
    [&own].into_iter().chain(&others).for_each(|schema| types.declare(schema, ""));
    types.flatten(&own, "", 0)
}

#[derive(Default)]
struct Types<'a> {
    /// By full name: the first definition.
    definitions: BTreeMap<String, &'a Map<String, Value>>,
    written: BTreeSet<String>,
}

/// The full name of the type that `schema` defines within `namespace`, if it defines one.
fn defined_name(schema: &Value, namespace: &str) -> Option<String> {
    if !NAMED.iter().any(|kind| schema["type"] == *kind) {
        return None;
    }
    let name = schema["name"].as_str()?;
    Some(full_name(name, schema["namespace"].as_str().unwrap_or(namespace)))
}

impl<'a> Types<'a> {
    fn declare(&mut self, schema: &'a Value, namespace: &str) {
        let Value::Object(members) = schema else {
            for branch in schema.as_array().into_iter().flatten() {
                self.declare(branch, namespace);
            }
            return;
        };
        let Some(name) = defined_name(schema, namespace) else {
            for member in ["type", "items", "values"] {
                self.declare(&schema[member], namespace);
            }
            return;
        };
        self.definitions.entry(name.clone()).or_insert(members);
        let fields = schema["fields"].as_array().into_iter().flatten();
        fields.for_each(|field| self.declare(&field["type"], split(&name).0));
    }

    fn flatten(
        &mut self,
        schema: &Value,
        namespace: &str,
        depth: usize,
    ) -> Result<Value, FlattenError> {
        if depth > DEPTH_MAX {
            return Err(FlattenError::TooDeep);
        }
        if let Some(name) = defined_name(schema, namespace) {
            return self.named(name, depth);
        }

        let is_named =
            schema["type"].as_str().is_some_and(|name| self.find(name, namespace).is_some());
        let mut inner = |schema| self.flatten(schema, namespace, depth + 1);
        match (schema, schema["type"].as_str()) {
            (Value::Array(branches), _) => branches.iter().map(inner).collect(),
            (Value::Object(members), Some(kind @ ("array" | "map"))) => {
                let mut members = members.clone();
                let held = if kind == "map" { "values" } else { "items" };
                members.insert(held.to_owned(), inner(&schema[held])?);
                Ok(members.into())
            }
            (Value::Object(members), Some(_)) if members.len() > 1 && !is_named => {
                Ok(schema.clone())
            }
            (Value::Object(_), _) => inner(&schema["type"]),
            (Value::String(name), _) => match self.find(name, namespace) {
                Some(name) => self.named(name, depth),
                None => Ok(schema.clone()),
            },
            _ => Ok(schema.clone()),
        }
    }

    /// The full name of the known type that `name` means within `namespace`.
    fn find(&self, name: &str, namespace: &str) -> Option<String> {
        [namespace, ""]
            .map(|namespace| full_name(name, namespace))
            .into_iter()
            .find(|full| self.definitions.contains_key(full))
    }

    /// The definition of a type the first time, and then its name.
    fn named(&mut self, name: String, depth: usize) -> Result<Value, FlattenError> {
        let Some(definition) = self.definitions.get(&name).copied() else {
            return Ok(name.into());
        };
        let is_first_use = self.written.insert(name.clone());
        if !is_first_use {
            return Ok(name.into());
        }

        let mut definition = definition.clone();
        definition.remove("namespace");
        let fields =
            definition.get_mut("fields").and_then(Value::as_array_mut).into_iter().flatten();
        for field in fields.filter_map(Value::as_object_mut) {
            if let Some(kind) = field.get_mut("type") {
                *kind = self.flatten(kind, split(&name).0, depth + 1)?;
            }
            remove_defaults(field);
        }

        for alias in
            definition.get_mut("aliases").and_then(Value::as_array_mut).into_iter().flatten()
        {
            if let Value::String(alias) = alias {
                *alias = full_name(alias, split(&name).0);
            }
        }
        remove_defaults(&mut definition);
        definition.insert("name".to_owned(), name.into());
        Ok(definition.into())
    }
}

/// Removes the attributes of a field or a named type that Java's Avro does not print.
fn remove_defaults(members: &mut Map<String, Value>) {
    members.retain(|name, value| match &**name {
        "order" => value != "ascending",
        "aliases" => value.as_array().is_none_or(|all| !all.is_empty()),
        "doc" => !value.is_null(),
        _ => true,
    });
}

#[cfg(test)]
#[test]
fn spellings_of_one_schema_are_equal_and_an_attribute_makes_a_difference() {
    let of = |text: &str| flatten_avro(text, &[]).unwrap();
    let printed = r#"{"type":"record","name":"R","namespace":"c","aliases":["Q"],"fields":[{"name":"a","type":"string"},
        {"name":"b","type":{"type":"enum","name":"E","symbols":["X"]}},{"name":"c","type":["null","E"]}]}"#;
    let typed = r#"{"type":"record","name":"c.R","doc":null,"aliases":["c.Q"],
        "fields":[{"name":"a","type":{"type":"string"},"order":"ascending","aliases":[]},
        {"name":"b","type":{"type":"enum","name":"E","namespace":"c","symbols":["X"]}},{"name":"c","type":["null","c.E"]}]}"#;
    assert_eq!(of(printed), of(typed));
    assert_ne!(of(printed), of(&typed.replace(r#""string""#, r#""string","logicalType":"uuid""#)));
}
