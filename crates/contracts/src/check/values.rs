//! Checks values against the schemas of a document, as they apply to requests.

use super::{Violation, patterns};
use crate::{
    error::Cause,
    schemas::{Id, Schemas, children, is_of, kind_of, list, reference},
};
use jsonschema::{Draft, Validator, error::ValidationErrorKind as Kind};
use serde_json::{Number, Value, json};
use std::collections::BTreeSet;

/// The formats that are checked. Documents use the others too loosely to refuse a request for them.
const FORMATS: [&str; 7] = ["date", "date-time", "uuid", "ipv4", "ipv6", "int32", "int64"];

/// How many nested `anyOf` and `oneOf` are entered to find the place of an error. Each costs another pass over the value.
const CHOICES_MAX: usize = 8;

pub(super) struct Values {
    pub(super) schemas: Schemas,
    /// One for all schemas, so that each is compiled once. It checks an object whose only member is named by an [`Id`].
    validator: Validator,
}

impl Values {
    pub(super) fn new(mut schemas: Schemas) -> Result<Self, Cause> {
        let mut all = schemas.all.clone();
        all.iter_mut().for_each(|one| for_requests(one, &schemas, &BTreeSet::new()));
        all.iter_mut().for_each(patterns::adapt);
        for id in 0..all.len() {
            let mut added = Vec::new();
            let next = all.len();
            hide_choices(&mut all[id], &mut added, next);
            schemas.names.resize(next + added.len(), schemas.names[id].clone());
            schemas.all.extend_from_slice(&added);
            all.extend(added);
        }

        let references = (0..all.len()).map(|id| (id.to_string(), reference(id)));
        let mut root = json!({"properties": references.collect::<Value>()});
        root["$defs"] =
            all.into_iter().enumerate().map(|(id, schema)| (id.to_string(), schema)).collect();

        let below = |bits: i32| {
            move |number: &Number| match number.as_i128() {
                Some(whole) => (-(1 << bits)..1 << bits).contains(&whole),
                None => number.as_f64().is_some_and(|float| float.abs() < 2_f64.powi(bits)),
            }
        };

        let options = jsonschema::options()
            .with_draft(Draft::Draft202012)
            .offline()
            .with_pattern_options(patterns::options())
            .should_validate_formats(true);
        let options =
            options.with_number_format("int32", below(31)).with_number_format("int64", below(63));
        let validator = options.build(&root).map_err(|error| {
            let mut path = error.instance_path().as_str().splitn(4, '/').skip(2);
            let id =
                path.next().and_then(|step| step.parse().ok()).filter(|id| *id < schemas.all.len());
            let place = path.next().unwrap_or_default().to_owned();
            let cause = Cause::Refused { place, message: error.to_string() };
            match id {
                Some(id) => schemas.blame(id, cause),
                None => cause,
            }
        })?;
        Ok(Self { schemas, validator })
    }

    pub(super) fn check(&self, id: Id, value: Value, place: &str) -> Result<(), Violation> {
        let mut named = Value::from_iter([(id.to_string(), value)]);
        if self.validator.is_valid(&named) {
            return Ok(());
        }

        let mut place = place.to_owned();
        for _ in 0..CHOICES_MAX {
            let Err(error) = self.validator.validate(&named) else { break };
            let path = error.instance_path().to_string();
            let mut value = &named;
            for (index, step) in path.split('/').skip(1).enumerate() {
                let name = step.replace("~1", "/").replace("~0", "~");
                let position = if value.is_array() { name.parse::<usize>().ok() } else { None };
                value = position.map_or(&value[&name], |position| &value[position]);
                if index > 0 {
                    place += &position
                        .map_or_else(|| format!(".{name}"), |position| format!("[{position}]"));
                }
            }

            let choices = match error.kind() {
                Kind::Not { schema } if schema["examples"].is_array() => list(&schema["examples"]),
                Kind::Required { property: Value::String(name) } => {
                    return Err(Violation::bad(&format!("{place}.{name}"), "it is required"));
                }
                _ => return Err(Violation::bad(&place, error.masked_with("it"))),
            };

            // If only one alternative has the right type, its error says more than that none fits.
            let mut near = choices.iter().filter(|choice| self.may_have_type(choice, value));
            let (Some(only), None) = (near.next().and_then(Schemas::id), near.next()) else {
                break;
            };
            drop(error);
            let value = named.pointer_mut(&path).map(Value::take).unwrap_or_default();
            named = Value::from_iter([(only.to_string(), value)]);
        }

        Err(Violation::bad(
            &place,
            "it fits none of its alternatives, or several where only one may",
        ))
    }

    fn may_have_type(&self, schema: &Value, value: &Value) -> bool {
        let parts = self.schemas.parts(schema);
        let mut kinds = parts.iter().flat_map(|part| list(&part["type"])).peekable();
        kinds.peek().is_none() || kinds.any(|kind| is_of(kind_of(value), kind))
    }
}

/// Makes `anyOf` and `oneOf` fail with one error that lists their alternatives, which get an [`Id`] in `added`, counted from `next`.
///
/// Otherwise the library gathers every error of every alternative. Under a recursive schema, a body of a hundred bytes would take minutes.
fn hide_choices(schema: &mut Value, added: &mut Vec<Value>, next: Id) {
    children(schema).for_each(|(_, inner)| hide_choices(inner, added, next));
    for keyword in ["anyOf", "oneOf"] {
        let Some(mut choices) =
            schema.as_object_mut().and_then(|keywords| keywords.remove(keyword))
        else {
            continue;
        };
        for choice in choices.as_array_mut().into_iter().flatten() {
            added.push(std::mem::replace(choice, reference(next + added.len())));
        }
        let hidden = json!({"if": {keyword: choices}, "else": {"not": {"examples": choices}}});
        schema["allOf"] = list(&schema["allOf"]).iter().cloned().chain([hidden]).collect();
    }
}

/// Drops what a request need not meet. `outer` has the read-only members of the schemas around this one that describe the same value.
fn for_requests(schema: &mut Value, schemas: &Schemas, outer: &BTreeSet<String>) {
    let mut read_only = outer.clone();
    let parts = schemas.parts(schema);
    let members = parts.iter().filter_map(|part| part["properties"].as_object()).flatten();
    for (name, member) in members {
        if schemas.is_marked(member, "readOnly") {
            read_only.insert(name.clone());
        }
    }

    let names: BTreeSet<_> = list(&schema["required"]).iter().filter_map(Value::as_str).collect();
    let required: Vec<Value> =
        names.into_iter().filter(|name| !read_only.contains(*name)).map(Into::into).collect();
    if let Some(keywords) = schema.as_object_mut() {
        keywords.retain(|keyword, value| match keyword.as_str() {
            "format" => FORMATS.iter().any(|format| value == format),
            other => {
                !matches!(other, "required" | "title" | "deprecated" | "readOnly" | "writeOnly")
            }
        });
        if !required.is_empty() {
            keywords.insert("required".to_owned(), required.into());
        }
    }

    for (keyword, inner) in children(schema) {
        match keyword {
            "allOf" | "anyOf" | "oneOf" => for_requests(inner, schemas, &read_only),
            // Here `required` is a question and not a demand.
            "not" | "if" => {}
            _ => for_requests(inner, schemas, &BTreeSet::new()),
        }
    }
}
