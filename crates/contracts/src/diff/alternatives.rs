//! Multiplies `allOf`, `anyOf`, `oneOf` and references out, into alternatives that have none of them.

use crate::schemas::{Schemas, is_of, kind_of, list};
use serde_json::{Value, json};
use std::{
    collections::{BTreeMap, BTreeSet},
    ptr,
};

/// The most alternatives of one value, and the most schemas that are visited for them.
const ALTERNATIVES_MAX: usize = 1024;
const STEPS_MAX: usize = 100_000;

/// The types of JSON Schema. Here a `number` is one that is not whole.
pub(super) const KINDS: [&str; 7] =
    ["object", "array", "string", "integer", "number", "boolean", "null"];

/// Schemas that all apply to a value.
#[derive(Clone, Default)]
pub(super) struct Alternative<'a> {
    parts: Vec<&'a Value>,
    /// The references and titles that led here, by which it is recognised in the other document.
    labels: BTreeSet<&'a str>,
    pub(super) members: BTreeMap<&'a str, Vec<&'a Value>>,
    /// The only values, if `enum` or `const` lists them.
    pub(super) values: Option<Vec<&'a Value>>,
}

/// The alternatives of a value to which all of `start` apply, unless they are too many. `oneOf` is read as `anyOf`.
pub(super) fn of<'a>(schemas: &'a Schemas, start: &[&'a Value]) -> Option<Vec<Alternative<'a>>> {
    let mut done = Vec::new();
    let mut steps = 0;
    let mut open = vec![(Alternative::default(), start.to_vec(), Vec::<&[Value]>::new())];
    while let Some((mut one, mut todo, mut choices)) = open.pop() {
        while let Some(part) = todo.pop() {
            steps += 1;
            if !one.has(part) {
                one.add(part, schemas);
                todo.extend(list(&part["allOf"]).iter().chain(schemas.target(part)));
                choices.extend([list(&part["anyOf"]), list(&part["oneOf"])]);
            }
        }

        // A subtype that includes its parent has already made the parent's choice among the subtypes.
        choices.retain(|all| {
            !all.is_empty()
                && !all.iter().any(|choice| one.has(schemas.target(choice).unwrap_or(choice)))
        });
        let choice = choices.pop();
        if steps > STEPS_MAX
            || done.len() + open.len() + choice.map_or(1, <[_]>::len) > ALTERNATIVES_MAX
        {
            return None;
        }

        match choice {
            Some(all) => open.extend(
                all.iter().rev().map(|choice| (one.clone(), vec![choice], choices.clone())),
            ),
            None => done.push(one),
        }
    }
    Some(done)
}

pub(super) fn is_open(schema: &Value) -> bool {
    *schema == true || schema.as_object().is_some_and(serde_json::Map::is_empty)
}

/// Equality, for which 1 and 1.0 are the same.
pub(super) fn is_equal(one: &Value, other: &Value) -> bool {
    one == other || ((one.is_f64() || other.is_f64()) && one.as_f64() == other.as_f64())
}

impl<'a> Alternative<'a> {
    fn has(&self, part: &Value) -> bool {
        self.parts.iter().any(|included| ptr::eq(*included, part))
    }

    fn add(&mut self, part: &'a Value, schemas: &'a Schemas) {
        self.parts.push(part);
        self.labels.extend(Schemas::id(part).map(|id| schemas.names[id].as_str()));
        self.labels.extend(part["title"].as_str());
        for (name, member) in part["properties"].as_object().into_iter().flatten() {
            self.members.entry(name).or_default().push(member);
        }

        for listed in [part.get("enum").map(list), part.get("const").map(std::slice::from_ref)]
            .into_iter()
            .flatten()
        {
            match &mut self.values {
                Some(values) => {
                    values.retain(|value| listed.iter().any(|other| is_equal(value, other)))
                }
                None => self.values = Some(listed.iter().collect()),
            }
        }
    }

    /// The values that its schemas have for `keyword`.
    pub(super) fn all(&self, keyword: &str) -> Vec<&'a Value> {
        self.parts.iter().filter_map(|part| part.get(keyword)).collect()
    }

    pub(super) fn entries(
        &self,
        keyword: &str,
    ) -> impl Iterator<Item = (&'a String, &'a Value)> + use<'a> {
        self.all(keyword).into_iter().filter_map(Value::as_object).flatten()
    }

    /// The schemas of the members that it does not name.
    pub(super) fn rest(&self) -> Vec<&'a Value> {
        let all =
            ["additionalProperties", "unevaluatedProperties"].map(|keyword| self.all(keyword));
        all.into_iter().flatten().filter(|schema| !is_open(schema)).collect()
    }

    /// The schemas of the member `name`.
    pub(super) fn member(&self, name: &str) -> Vec<&'a Value> {
        let matches = |pattern| {
            jsonschema::validator_for(&json!({"pattern": pattern}))
                .is_ok_and(|validator| validator.is_valid(&name.into()))
        };
        let mut own = self.members.get(name).cloned().unwrap_or_default();
        for (pattern, schema) in self.entries("patternProperties") {
            if matches(pattern) {
                own.push(schema);
            }
        }
        if own.is_empty() { self.rest() } else { own }
    }

    pub(super) fn required(&self) -> BTreeSet<&'a str> {
        self.all("required").into_iter().flat_map(list).filter_map(Value::as_str).collect()
    }

    pub(super) fn allows(&self, kind: &str) -> bool {
        let is_kind = |name: &Value| is_of(kind, name);
        self.parts.iter().all(|part| {
            **part != false && part.get("type").is_none_or(|types| list(types).iter().any(is_kind))
        }) && self.values.as_ref().is_none_or(|all| all.iter().any(|value| kind_of(value) == kind))
    }

    /// How likely it is that `other` is another version of this object.
    pub(super) fn likeness(&self, other: &Self) -> (usize, usize, usize) {
        let shared = self
            .members
            .iter()
            .filter_map(|(name, own)| Some((own[0], other.members.get(name)?[0])));
        let is_tag = |(one, other): &(&Value, &Value)| {
            ["enum", "const"]
                .iter()
                .any(|keyword| one.get(keyword).is_some() && one[keyword] == other[keyword])
        };
        let own = self.required();
        let others = other.required();
        let common = shared.clone().count() + own.intersection(&others).count();
        let all = self.members.len() + other.members.len() + own.len() + others.len();
        let score =
            (200 * common + 1) * 5 / (all + 1) + 1000 * shared.clone().filter(is_tag).count();
        (
            self.labels.intersection(&other.labels).count(),
            score,
            shared.filter(|(one, other)| one == other).count(),
        )
    }
}
