//! JSON Schema: parsing, compatibility and validation, with the `jsonschema` crate.

use super::{Incompatibility, InvalidSchema, InvalidValue, Referenced, json_of};
use jsonschema::{
    Retrieve, Uri, Validator,
    canonical::{self, CanonicalSchema, Containment},
    draft7, draft202012,
};
use serde_json::Value;
use std::{collections::BTreeSet, error::Error};

/// The longest schema that a message quotes.
const DIFFERENCE_BYTES_MAX: usize = 500;

pub(crate) struct Json {
    validator: Validator,
    /// The schema as a set of values, if the library can canonicalize it.
    values: Result<CanonicalSchema, Incompatibility>,
}

impl Json {
    pub(super) fn parse(text: &str, referenced: &Referenced) -> Result<Self, InvalidSchema> {
        let schema = with_draft(json_of(text)?);
        let others = referenced.iter().map(|(name, text)| {
            let schema = serde_json::from_str(text)
                .map_err(|error| InvalidSchema::Library(error.to_string()))?;
            Ok((name.clone(), schema))
        });
        let others = ReferencedSchemas(others.collect::<Result<_, InvalidSchema>>()?);
        let validator = jsonschema::options().with_retriever(others.clone()).build(&schema);
        let canonicalize = |schema: &Value| {
            canonical::options().with_retriever(others.clone()).canonicalize(schema)
        };
        let mut values = canonicalize(&schema);
        if !referenced.is_empty() {
            // The library compares only schemas that agree on what a URI stands for, and two versions need not. Written
            // out, a schema has those that it refers to as definitions of its own, which may differ.
            values = values.and_then(|values| canonicalize(&values.to_json_schema()));
        }

        Ok(Self {
            validator: validator.map_err(|error| InvalidSchema::Library(error.to_string()))?,
            values: values.map_err(|error| Incompatibility::Library(error.to_string())),
        })
    }

    pub(super) fn reads(&self, written: &Self) -> Result<(), Incompatibility> {
        let this = self.values.as_ref().map_err(Clone::clone)?;
        let written = written.values.as_ref().map_err(Clone::clone)?;
        let mut verdict =
            this.covers(written).map_err(|error| Incompatibility::Library(error.to_string()))?;
        if matches!(verdict, Containment::Unknown(_)) && covers_by_member(this, written) {
            verdict = Containment::Yes;
        }
        match verdict {
            Containment::Yes => Ok(()),
            Containment::No => Err(refused(this, written)),
            Containment::Unknown(_) => Err(Incompatibility::TooComplex),
        }
    }

    pub(super) fn check(&self, value: &Value) -> Result<(), InvalidValue> {
        self.validator.validate(value).map_err(|error| {
            InvalidValue::Library(error.masked().to_string()).at(error.instance_path().to_string())
        })
    }
}

/// A schema that names no draft is read as 2020-12. One that is valid only in draft 7, as Confluent's registry reads it, gets that.
fn with_draft(mut schema: Value) -> Value {
    let is_older = !draft202012::meta::is_valid(&schema) && draft7::meta::is_valid(&schema);
    if is_older && let Some(members) = schema.as_object_mut() {
        members.entry("$schema").or_insert("http://json-schema.org/draft-07/schema#".into());
    }
    schema
}

/// Whether `reader` covers `written`, once both name the same members. The library does not compare a named member with
/// `additionalProperties`.
fn covers_by_member(reader: &CanonicalSchema, written: &CanonicalSchema) -> bool {
    let mut reader = reader.to_json_schema();
    let mut written = written.to_json_schema();
    name_same_members(&mut reader, &mut written);
    let [reader, written] =
        [reader, written].map(|schema| canonical::options().canonicalize(&schema).ok());
    reader
        .zip(written)
        .is_some_and(|(reader, written)| matches!(reader.covers(&written), Ok(Containment::Yes)))
}

/// Gives each schema the members that only the other names, with its own `additionalProperties`. That changes the values of neither.
fn name_same_members(one: &mut Value, other: &mut Value) {
    let names = |schema: &Value| {
        schema["properties"]
            .as_object()
            .into_iter()
            .flatten()
            .map(|(name, _)| name.clone())
            .collect::<Vec<_>>()
    };
    for name in [names(one), names(other)].concat().into_iter().collect::<BTreeSet<_>>() {
        for schema in [&mut *one, &mut *other] {
            let is_plain = schema.get("patternProperties").is_none();
            if is_plain
                && let Some(rest) = schema.get("additionalProperties").cloned()
                && schema["properties"].get(&name).is_none()
            {
                schema["properties"][&name] = rest;
            }
        }

        let members =
            [&mut *one, &mut *other].map(|schema| schema.get_mut("properties")?.get_mut(&name));
        if let [Some(one), Some(other)] = members {
            name_same_members(one, other);
        }
    }
}

/// Describes the values that `written` allows and `reader` refuses.
fn refused(reader: &CanonicalSchema, written: &CanonicalSchema) -> Incompatibility {
    let difference = written.subtract(reader).map(|left| left.to_json_schema().to_string());
    match difference {
        Ok(difference) if difference.len() <= DIFFERENCE_BYTES_MAX => {
            Incompatibility::Refuses(difference)
        }
        _ => Incompatibility::RefusesSome,
    }
}

impl std::fmt::Debug for Json {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Json")
    }
}

/// The referenced schemas. Nothing is fetched from anywhere else.
#[derive(Clone)]
struct ReferencedSchemas(Vec<(String, Value)>);

impl Retrieve for ReferencedSchemas {
    fn retrieve(&self, uri: &Uri<String>) -> Result<Value, Box<dyn Error + Send + Sync>> {
        let uri = uri.as_str();
        let is_named = |name: &str| {
            uri.strip_suffix(name).is_some_and(|base| base.is_empty() || base.ends_with('/'))
        };
        let all = self.0.iter().map(|(name, schema)| {
            (name.trim_start_matches("./").trim_start_matches("../"), schema)
        });
        let found: Vec<_> = all.filter(|(name, _)| is_named(name)).collect();

        // `a.json` is also the end of `b/a.json`.
        let best = found.iter().max_by_key(|(name, _)| name.len());
        if best.is_some_and(|best| found.iter().any(|one| one.0 == best.0 && one.1 != best.1)) {
            return Err(format!("{uri} may mean several of the references: rename one").into());
        }
        best.map(|(_, schema)| (*schema).clone()).ok_or_else(|| {
            format!("{uri} is not among the references; nothing is fetched from elsewhere").into()
        })
    }
}

#[cfg(test)]
#[test]
fn a_new_member_may_be_one_that_additional_properties_allowed() {
    let schema = |members: &str| {
        let inner = format!(
            r#"{{"type": "object", "properties": {{{members}}}, "additionalProperties": {{"type": "string"}}}}"#
        );
        let outer = format!(r#"{{"type": "object", "properties": {{"tags": {inner}}}}}"#);
        [inner, outer].map(|text| Json::parse(&text, &[]).unwrap())
    };
    for (member, is_read) in [
        (r#""a": {"type": "string"}"#, true),
        (r#""a": {"type": ["string", "null"]}"#, true),
        (r#""a": {"type": "string", "maxLength": 3}"#, false),
    ] {
        for (new, old) in schema(member).iter().zip(&schema("")) {
            assert_eq!(new.reads(old).is_ok(), is_read, "{member}");
        }
    }
}
