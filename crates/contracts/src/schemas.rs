//! The schemas of documents, rewritten as JSON Schema 2020-12 in one table, so that no other module knows of versions or files.

use crate::{error::Cause, files::At, typos};
use serde_json::{Map, Value, json};
use std::{collections::HashMap, ptr};

/// How deep `$ref`, `allOf` and the like may nest for one value, and how many schemas they may apply to it.
const DEPTH_MAX: usize = 32;
const PARTS_MAX: usize = 20_000;

/// The keywords that hold a schema or a list of them, those that hold schemas by name, and the others that matter.
const NESTED: &str = "allOf anyOf oneOf not if then else items prefixItems contains propertyNames \
    additionalProperties unevaluatedProperties unevaluatedItems contentSchema";
const NAMED: &str = "properties patternProperties dependentSchemas";
const PLAIN: &str = "type enum const format pattern required dependentRequired multipleOf uniqueItems \
    minimum maximum exclusiveMinimum exclusiveMaximum minLength maxLength minItems maxItems minProperties \
    maxProperties minContains maxContains contentMediaType contentEncoding readOnly writeOnly deprecated title \
    discriminator";

/// An index into [`Schemas`]. A reference is written `#/$defs/INDEX`.
pub(crate) type Id = usize;

#[derive(Debug, Default)]
pub(crate) struct Schemas {
    pub(crate) all: Vec<Value>,
    /// The reference or the place that first led to each.
    pub(crate) names: Vec<String>,
}

/// What a document is read for.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum Purpose {
    /// To check requests. Only what a request must meet is read, and a misspelt keyword there is refused.
    Check,
    /// To compare it with another version. All of it is read, typos too, as the old version may be the one with the typo.
    Compare,
}

/// Adds the schemas of one document. It queues what they refer to, so a long chain of references needs no stack.
pub(crate) struct Importer<'a> {
    schemas: &'a mut Schemas,
    is_3_0: bool,
    purpose: Purpose,
    ids: HashMap<*const Value, Id>,
    queue: Vec<(Id, At<'a>)>,
}

impl<'a> Importer<'a> {
    pub(crate) fn new(schemas: &'a mut Schemas, is_3_0: bool, purpose: Purpose) -> Self {
        Self { schemas, is_3_0, purpose, ids: HashMap::new(), queue: Vec::new() }
    }

    pub(crate) fn add(&mut self, schema: At<'a>, name: &str) -> Id {
        *self.ids.entry(schema.value).or_insert_with(|| {
            self.queue.push((self.schemas.all.len(), schema));
            self.schemas.all.push(Value::Null);
            self.schemas.names.push(name.to_owned());
            self.schemas.all.len() - 1
        })
    }

    pub(crate) fn finish(mut self) -> Result<(), Cause> {
        while let Some((id, schema)) = self.queue.pop() {
            let schema = self.rewrite(schema);
            self.schemas.all[id] = schema.map_err(|error| self.schemas.blame(id, error))?;
        }
        let Self { schemas, ids, .. } = self;
        ids.into_values().try_for_each(|id| {
            let is_within = schemas.collect(&schemas.all[id], &mut Vec::new(), &mut Vec::new());
            let error = Cause::TooManyParts { parts: PARTS_MAX, levels: DEPTH_MAX };
            if is_within { Ok(()) } else { Err(schemas.blame(id, error)) }
        })
    }

    fn rewrite(&mut self, schema: At<'a>) -> Result<Value, Cause> {
        match schema.value {
            Value::Array(_) => return schema.items().map(|item| self.rewrite(item)).collect(),
            Value::Bool(_) => return Ok(schema.value.clone()),
            Value::Object(_) | Value::Null => {}
            other => return Err(Cause::NoSchema { value: other.clone() }),
        }

        let mut out = Map::new();
        if let Some(reference) = schema.text("$ref") {
            let id = self.add(schema.target(reference)?, reference);
            out.insert("$ref".into(), self::reference(id)["$ref"].take());
            if self.is_3_0 {
                return Ok(out.into());
            }
        }

        if self.purpose == Purpose::Check {
            typos::check(schema.value, typos::OF_SCHEMA)?;
        }
        for (keyword, at) in schema.members() {
            let is_in = |list: &str| list.split(' ').any(|one| one == keyword);
            let value = match keyword {
                "pattern" if at.value == "" => continue,
                "$dynamicRef" => return Err(Cause::DynamicReference),
                // Many documents have `required: true` in a member, where it means nothing.
                "required" if !at.value.is_array() => continue,
                _ if at.value.is_null() && keyword != "const" => continue,
                // YAML reads the name in `[string, null]` as a value.
                "type" if at.value.is_array() => at
                    .items()
                    .map(
                        |name| {
                            if name.value.is_null() { json!("null") } else { name.value.clone() }
                        },
                    )
                    .collect(),
                _ if is_in(PLAIN) => at.value.clone(),
                _ if is_in(NESTED) => self.rewrite(at)?,
                _ if is_in(NAMED) => {
                    // Bundlers follow a `$ref` anywhere, so split documents have one in place of all properties.
                    let at = if at.members().count() == 1 { at.resolved()? } else { at };
                    let members =
                        at.members().map(|(name, member)| Ok((name, self.rewrite(member)?)));
                    members.collect::<Result<_, Cause>>()?
                }
                _ => continue,
            };
            out.insert(keyword.to_owned(), value);
        }

        for (flag, bound) in [("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")] {
            if out.get(flag).is_some_and(Value::is_boolean) && out.remove(flag) == Some(true.into())
            {
                let bound = out.remove(bound);
                out.extend(bound.map(|bound| (flag.to_owned(), bound)));
            }
        }
        Ok(if schema.is("nullable") { or_null(out) } else { out.into() })
    }
}

/// Allows null also beside `enum` and `allOf`, which is what authors mean by `nullable`.
fn or_null(mut schema: Map<String, Value>) -> Value {
    if ["$ref", "allOf", "anyOf", "oneOf"].iter().any(|keyword| schema.contains_key(*keyword)) {
        let marks = ["readOnly", "writeOnly", "deprecated"].map(|mark| schema.remove_entry(mark));
        let either = ("anyOf".to_owned(), json!([schema, {"type": "null"}]));
        return marks.into_iter().flatten().chain([either]).collect();
    }
    for (keyword, null) in [("type", json!("null")), ("enum", Value::Null)] {
        if let Some(value) = schema.get_mut(keyword).filter(|value| !list(value).contains(&null)) {
            *value = list(value).iter().cloned().chain([null]).collect();
        }
    }
    schema.into()
}

/// The items of an array, nothing for null, and any other value as the only item.
pub(crate) fn list(value: &Value) -> &[Value] {
    match value {
        Value::Array(items) => items,
        Value::Null => &[],
        one => std::slice::from_ref(one),
    }
}

/// The type of a value, where a `number` is one that is not whole.
pub(crate) fn kind_of(value: &Value) -> &'static str {
    match value {
        Value::Object(_) => "object",
        Value::Array(_) => "array",
        Value::String(_) => "string",
        Value::Number(number) if number.as_f64().is_some_and(|float| float.fract() == 0.0) => {
            "integer"
        }
        Value::Number(_) => "number",
        Value::Bool(_) => "boolean",
        Value::Null => "null",
    }
}

/// Whether values of `kind` have the type `name`.
pub(crate) fn is_of(kind: &str, name: &Value) -> bool {
    name == kind || (name == "number" && kind == "integer")
}

pub(crate) fn reference(id: Id) -> Value {
    json!({"$ref": format!("#/$defs/{id}")})
}

impl Schemas {
    pub(crate) fn blame(&self, id: Id, cause: Cause) -> Cause {
        Cause::InSchema { name: self.names[id].clone(), cause: Box::new(cause) }
    }

    pub(crate) fn id(schema: &Value) -> Option<Id> {
        schema["$ref"].as_str()?.strip_prefix("#/$defs/")?.parse().ok()
    }

    pub(crate) fn target(&self, schema: &Value) -> Option<&Value> {
        self.all.get(Self::id(schema)?)
    }

    /// `schema` and all others that can apply to the same value.
    pub(crate) fn parts<'a>(&'a self, schema: &'a Value) -> Vec<&'a Value> {
        let mut parts = Vec::new();
        self.collect(schema, &mut Vec::new(), &mut parts);
        parts
    }

    fn collect<'a>(
        &'a self,
        one: &'a Value,
        path: &mut Vec<&'a Value>,
        all: &mut Vec<&'a Value>,
    ) -> bool {
        if path.iter().any(|outer| ptr::eq(*outer, one)) {
            return true;
        }
        path.push(one);
        all.push(one);

        let nested = ["allOf", "anyOf", "oneOf", "not", "if", "then", "else"]
            .map(|keyword| list(&one[keyword]));
        let dependent = one["dependentSchemas"].as_object().into_iter().flat_map(Map::values);
        let mut inner = nested.into_iter().flatten().chain(dependent).chain(self.target(one));
        let is_within = path.len() <= DEPTH_MAX
            && all.len() <= PARTS_MAX
            && inner.all(|inner| self.collect(inner, path, all));
        path.pop();
        is_within
    }

    /// Whether `schema`, or one that always applies with it, has a mark such as `readOnly`.
    pub(crate) fn is_marked(&self, schema: &Value, mark: &str) -> bool {
        let mut all = vec![schema];
        for index in 0..DEPTH_MAX {
            let Some(&one) = all.get(index) else { break };
            all.extend(list(&one["allOf"]).iter().chain(self.target(one)));
        }
        all.iter().any(|one| one[mark] == true)
    }
}

/// The schemas directly inside `schema`, each with its keyword.
pub(crate) fn children(schema: &mut Value) -> impl Iterator<Item = (&str, &mut Value)> {
    schema.as_object_mut().into_iter().flatten().flat_map(|(keyword, value)| {
        let is_in = |list: &str| list.split(' ').any(|one| one == keyword);
        let inner: Vec<_> = match (is_in(NAMED), is_in(NESTED), value) {
            (true, _, Value::Object(members)) => members.values_mut().collect(),
            (_, true, Value::Array(items)) => items.iter_mut().collect(),
            (_, true, one) => vec![one],
            _ => Vec::new(),
        };
        inner.into_iter().map(|one| (keyword.as_str(), one))
    })
}
