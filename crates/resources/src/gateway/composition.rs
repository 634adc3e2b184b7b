//! `Composition`: several calls whose responses make one.

use super::wrong;
use crate::{
    fields::{Fields, Report},
    mention::Noun,
    saga::{Expression, Template, TemplateError},
};
use serde_json::Value;
use std::collections::BTreeSet;

const PARTS_MAX: usize = 16;

/// A backend that calls others.
#[derive(Clone, Debug, PartialEq)]
pub struct Composition {
    /// The path that it serves, with parameters in braces.
    pub path: String,
    /// Its parts, each after those that it needs.
    pub parts: Vec<Part>,
    /// The response; without it, an object with a member for each part.
    pub result: Option<Template>,
}

/// One call.
#[derive(Clone, Debug, PartialEq)]
pub struct Part {
    /// Its name.
    pub name: String,
    /// The app or endpoint.
    pub app: String,
    /// The path and query.
    pub get: Template,
    /// The parts that must end before it begins.
    pub after: BTreeSet<String>,
    /// Whether the response can do without it.
    pub is_optional: bool,
}

fn template(value: Value) -> Result<Template, TemplateError> {
    Ok(match value {
        Value::String(text) => {
            Template::of_text(&text, &mut |source| Expression::new(source, &["request", "parts"]))?
        }
        Value::Array(items) => {
            Template::List(items.into_iter().map(template).collect::<Result<_, _>>()?)
        }
        Value::Object(members) => Template::Map(
            members
                .into_iter()
                .map(|(name, member)| Ok((name, template(member)?)))
                .collect::<Result<_, TemplateError>>()?,
        ),
        other => Template::Literal(other),
    })
}

fn read_template(report: &mut Report, fields: &Fields<'_>, name: &str, value: Value) -> Template {
    template(value)
        .inspect_err(|why| wrong(report, fields, name, &format!("cannot be read: {why}")))
        .unwrap_or(Template::List(Vec::new()))
}

impl Composition {
    pub(super) fn read(report: &mut Report, spec: &mut Fields<'_>) -> Self {
        let mut left = Vec::new();
        let mut parts = Vec::<Part>::new();
        for (name, node, path) in spec.entries(report, "parts").unwrap_or_default() {
            let Some(mut fields) = Fields::open(report, node, path) else { continue };
            left.push(Part::read(report, &mut fields, name));
            fields.finish(report);
        }

        if !(1..=PARTS_MAX).contains(&left.len()) {
            wrong(report, spec, "parts", "has 1 to 16 parts");
            left.clear();
        }
        while let Some(at) = left.iter().position(|part| {
            part.after.iter().all(|name| parts.iter().any(|done| done.name == *name))
        }) {
            parts.push(left.remove(at));
        }

        if let Some(Part { name, .. }) = left.first() {
            wrong(
                report,
                spec,
                "parts",
                &format!("has {name}, which needs a part that does not exist, or that needs it"),
            );
        }

        let result =
            spec.get("result").map(|node| read_template(report, spec, "result", node.to_json()));
        Self { path: spec.required(report, "path"), parts, result }
    }
}

impl Part {
    fn read(report: &mut Report, fields: &mut Fields<'_>, name: &str) -> Self {
        let get = fields.required(report, "get");
        let app = fields.required(report, "app");
        fields.mention(report, "app", Noun::Callee);
        if !get.starts_with('/') || get.contains("/{") || get.contains("={") {
            wrong(
                report,
                fields,
                "get",
                "is a path, in which a value is written as ${request.params.id}",
            );
        }

        let expressions = get.split_once("${").map_or("", |(_, rest)| rest);
        let used = expressions.match_indices("parts").filter_map(|(at, word)| {
            let is_variable = !expressions[..at].ends_with(|character: char| {
                character.is_alphanumeric() || "._/-".contains(character)
            });
            if !is_variable {
                return None;
            }

            let rest = &expressions[at + word.len()..];
            match rest.strip_prefix('.') {
                Some(rest) => rest
                    .split(|character: char| !character.is_alphanumeric() && character != '_')
                    .next(),
                None => rest.strip_prefix('[')?.split(['"', '\'']).nth(1),
            }
        });

        let after = fields
            .texts(report, "after")
            .into_iter()
            .flatten()
            .chain(used.map(str::to_owned))
            .collect();

        let is_optional = fields.switch(report, "optional").unwrap_or(false);
        Self {
            name: name.to_owned(),
            app,
            get: read_template(report, fields, "get", get.into()),
            after,
            is_optional,
        }
    }
}
