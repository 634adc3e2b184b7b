//! Reads an Avro schema and those that it refers to: first finds all definitions of named types, then builds the types.

use super::{Avro, Decimal, Field, Named, Shape, TimeUnit, Type, split};
use crate::formats::{InvalidSchema, Referenced, json_of};
use serde_json::Value;
use std::collections::{BTreeMap, BTreeSet};

pub(super) fn schema(text: &str, referenced: &Referenced) -> Result<Avro, InvalidSchema> {
    let own = json_of(text)?;
    let others = referenced.iter().map(|(name, text)| {
        Ok((
            name,
            json_of(text).map_err(|cause| cause.within(format_args!("the reference {name}")))?,
        ))
    });

    let others = others.collect::<Result<Vec<_>, InvalidSchema>>()?;
    let mut names = Names::default();
    names.declare(&own, "")?;
    for (_, other) in &others {
        names.declare(other, "")?;
    }

    names.full_only.iter().try_for_each(|name| names.find(name, "").map(drop))?;
    for (name, other) in &others {
        // The name of a reference need not be that of its type.
        if let Type::Named(index) = names.kind(other, "")? {
            names.indexes.entry((*name).clone()).or_insert(index);
        }
    }

    let mut named: Vec<Named> = Vec::new();
    for (name, definition) in &names.definitions {
        let one = names.named(name, definition).map_err(|cause| cause.within(name))?;
        // Two references may each contain a type that they share.
        match named.get(names.indexes[name]) {
            None => named.push(one),
            Some(first) if *first == one => {}
            Some(_) => return Err(InvalidSchema::TwoDefinitions(name.clone())),
        }
    }
    Ok(Avro { root: names.kind(&own, "")?, named })
}

#[derive(Default)]
struct Names<'a> {
    /// Every definition of a named type, with its full name.
    definitions: Vec<(String, &'a Value)>,
    /// Numbered in the order of their first definitions.
    indexes: BTreeMap<String, usize>,
    /// The types whose definitions are being read.
    open: Vec<String>,
    /// Names that must exist with their namespace: the type without one is not complete where they are used.
    full_only: Vec<String>,
}

impl<'a> Names<'a> {
    /// Finds the definitions in `schema`, which stands within `namespace`.
    fn declare(&mut self, schema: &'a Value, namespace: &str) -> Result<(), InvalidSchema> {
        if let Value::Array(branches) = schema {
            return branches.iter().try_for_each(|branch| self.declare(branch, namespace));
        }
        if let Some(name) = schema.as_str().filter(|name| self.open.iter().any(|open| open == name))
        {
            self.full_only.push(full_name(name, namespace));
        }

        let Some(kind) = schema.get("type") else { return Ok(()) };
        match kind.as_str() {
            Some("array") => self.declare(&schema["items"], namespace),
            Some("map") => self.declare(&schema["values"], namespace),
            Some("record" | "error" | "enum" | "fixed") => {
                let name = defined_name(schema, namespace)?;
                let next = self.indexes.len();
                self.indexes.entry(name.clone()).or_insert(next);
                self.definitions.push((name.clone(), schema));
                let mut fields = schema["fields"].as_array().into_iter().flatten();
                self.open.push(name.clone());
                fields.try_for_each(|field| self.declare(&field["type"], split(&name).0))?;
                self.open.pop();
                Ok(())
            }
            _ => self.declare(kind, namespace),
        }
    }

    fn kind(&self, schema: &Value, namespace: &str) -> Result<Type, InvalidSchema> {
        let inner =
            |member| Ok::<_, InvalidSchema>(Box::new(self.kind(get(schema, member)?, namespace)?));
        let name = match schema {
            Value::Array(branches) => return self.union(branches, namespace),
            Value::String(name) => name,
            Value::Object(_) => match get(schema, "type")? {
                Value::String(name) => name,
                nested => return self.kind(nested, namespace),
            },
            other => return Err(InvalidSchema::NoType(other.to_string())),
        };

        Ok(match name.as_str() {
            "null" => Type::Null,
            "boolean" => Type::Boolean,
            "int" => Type::Int(time_unit(schema)),
            "long" => Type::Long(time_unit(schema)),
            "float" => Type::Float,
            "double" => Type::Double,
            "bytes" => Type::Bytes(decimal(schema)),
            "string" => Type::String { is_uuid: schema["logicalType"] == "uuid" },
            "array" => Type::Array(inner("items")?),
            "map" => Type::Map(inner("values")?),
            "record" | "error" | "enum" | "fixed" => {
                self.find(&defined_name(schema, namespace)?, "")?
            }
            name => self.find(name, namespace)?,
        })
    }

    /// The type that `name` means within `namespace`. As in Apache's parser, it may also be one without a namespace.
    fn find(&self, name: &str, namespace: &str) -> Result<Type, InvalidSchema> {
        let full = full_name(name, namespace);
        let index = self.indexes.get(&full).or_else(|| self.indexes.get(name));
        index.map(|index| Type::Named(*index)).ok_or(InvalidSchema::UnknownType(full))
    }

    fn union(&self, branches: &[Value], namespace: &str) -> Result<Type, InvalidSchema> {
        let mut kinds = Vec::new();
        let mut seen = BTreeSet::new();
        for branch in branches {
            let kind = self.kind(branch, namespace)?;
            let identity = match &kind {
                Type::Union(_) => return Err(InvalidSchema::NestedUnion),
                Type::Named(index) => Ok(*index),
                unnamed => Err(unnamed.name(&[])),
            };
            if !seen.insert(identity) {
                let name = branch.get("name").or(branch.get("type")).unwrap_or(branch);
                return Err(InvalidSchema::RepeatedBranch(name.to_string()));
            }
            kinds.push(kind);
        }
        Ok(Type::Union(kinds))
    }

    fn named(&self, name: &str, schema: &Value) -> Result<Named, InvalidSchema> {
        let namespace = split(name).0;
        let shape = match schema["type"].as_str() {
            Some("enum") => enumeration(schema)?,
            Some("fixed") => {
                let size = get(schema, "size")?.as_u64().ok_or(InvalidSchema::MalformedMember {
                    member: "size",
                    expected: "a whole number",
                })?;
                Shape::Fixed { size, decimal: decimal(schema) }
            }
            _ => {
                let fields =
                    get(schema, "fields")?.as_array().ok_or(InvalidSchema::MalformedMember {
                        member: "fields",
                        expected: "a list",
                    })?;
                let fields = fields.iter().map(|field| self.field(field, namespace));
                let fields = fields.collect::<Result<Vec<_>, _>>()?;
                distinct(fields.iter().map(|field| field.name.as_str()))?;
                Shape::Record(fields)
            }
        };

        let aliases = texts(schema, "aliases")?;
        let aliases = aliases.into_iter().map(|alias| full_name(alias, namespace)).collect();
        Ok(Named { name: name.to_owned(), aliases, shape })
    }

    fn field(&self, field: &Value, namespace: &str) -> Result<Field, InvalidSchema> {
        let name = field["name"].as_str().ok_or(InvalidSchema::UnnamedField)?;
        let kind = get(field, "type").and_then(|kind| self.kind(kind, namespace));
        Ok(Field {
            name: name.to_owned(),
            aliases: texts(field, "aliases")?.into_iter().map(str::to_owned).collect(),
            kind: kind.map_err(|cause| cause.within(format_args!("the field {name}")))?,
            default: field.get("default").cloned(),
        })
    }
}

fn enumeration(schema: &Value) -> Result<Shape, InvalidSchema> {
    get(schema, "symbols")?;
    let symbols = distinct(texts(schema, "symbols")?.into_iter())?;
    let default = schema.get("default");
    if default.is_some_and(|default| default.as_str().is_none_or(|name| !symbols.contains(name))) {
        return Err(InvalidSchema::UnknownDefault);
    }
    Ok(Shape::Enum { symbols, has_default: default.is_some() })
}

fn time_unit(schema: &Value) -> Option<TimeUnit> {
    match schema["logicalType"].as_str()?.trim_start_matches("local-") {
        "date" => Some("days"),
        "time-millis" | "timestamp-millis" => Some("milliseconds"),
        "time-micros" | "timestamp-micros" => Some("microseconds"),
        "timestamp-nanos" => Some("nanoseconds"),
        _ => None,
    }
}

/// A logical type that is not valid is ignored, as the specification demands.
fn decimal(schema: &Value) -> Option<Decimal> {
    if schema["logicalType"] != "decimal" {
        return None;
    }
    let precision = schema["precision"].as_u64()?;
    let scale = schema.get("scale").map_or(Some(0), Value::as_u64)?;
    (precision > 0 && scale <= precision).then_some(Decimal { precision, scale })
}

/// The full name of the type that `schema` defines within `namespace`.
fn defined_name(schema: &Value, namespace: &str) -> Result<String, InvalidSchema> {
    let name = schema["name"].as_str().ok_or_else(|| {
        let kind = schema.get("type").unwrap_or(schema);
        InvalidSchema::UnnamedType(kind.to_string())
    })?;
    let name = full_name(name, schema["namespace"].as_str().unwrap_or(namespace));
    // Apache's parser did not check namespaces before 1.12, so registries hold some with hyphens.
    let (namespace, simple) = name.rsplit_once('.').unwrap_or(("_", &name));
    namespace.replace('-', "_").split('.').chain([simple]).try_for_each(check_name)?;
    Ok(name)
}

pub(super) fn full_name(name: &str, namespace: &str) -> String {
    if name.contains('.') || namespace.is_empty() {
        name.strip_prefix('.').unwrap_or(name).to_owned()
    } else {
        format!("{namespace}.{name}")
    }
}

/// Letters of any script are allowed, as in Apache's parser.
fn check_name(name: &str) -> Result<(), InvalidSchema> {
    let begins = name.starts_with(|first: char| first.is_alphabetic() || first == '_');
    if begins && name.chars().all(|one| one.is_alphanumeric() || one == '_') {
        return Ok(());
    }
    Err(InvalidSchema::MalformedName(name.to_owned()))
}

/// Checks that the names are valid and differ.
fn distinct<'a>(names: impl Iterator<Item = &'a str>) -> Result<BTreeSet<String>, InvalidSchema> {
    let mut all = BTreeSet::new();
    for name in names {
        check_name(name)?;
        if !all.insert(name.to_owned()) {
            return Err(InvalidSchema::RepeatedName(name.to_owned()));
        }
    }
    Ok(all)
}

fn get<'a>(schema: &'a Value, member: &'static str) -> Result<&'a Value, InvalidSchema> {
    schema.get(member).ok_or(InvalidSchema::MissingMember(member))
}

/// A list of strings that may be absent.
fn texts<'a>(schema: &'a Value, member: &'static str) -> Result<Vec<&'a str>, InvalidSchema> {
    let texts = match &schema[member] {
        Value::Null => Some(Vec::new()),
        list => list.as_array().and_then(|list| list.iter().map(Value::as_str).collect()),
    };
    texts.ok_or(InvalidSchema::MalformedMember { member, expected: "a list of strings" })
}
