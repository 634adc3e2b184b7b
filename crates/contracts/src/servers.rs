//! The base paths that the URLs of `servers` give to an operation.

use crate::{error::Cause, schemas::list, template::Template};
use serde_json::Value;
use std::collections::BTreeSet;

/// The most base paths of an operation.
const BASES_MAX: usize = 64;
/// The most templates for them. A variable adds up to two for each.
const OPEN_MAX: usize = 16 * BASES_MAX;
/// A variable in a template. It has no name, so it is not taken for a path parameter.
const ANY: &str = "{}";

/// Paths without a slash at the end.
#[derive(Debug, Default)]
pub(crate) struct Bases {
    /// For the listed and default values of variables. These take precedence.
    pub(crate) listed: BTreeSet<String>,
    /// Templates for the other values.
    pub(crate) open: BTreeSet<String>,
}

impl Bases {
    pub(crate) fn of(servers: &[Value]) -> Result<Self, Cause> {
        let mut bases = Self::default();
        for server in servers {
            let url = server["url"].as_str().unwrap_or_default();
            let variables = &server["variables"];
            bases.listed.extend(expand(path(url), |_, name| {
                values(&variables[name]).filter_map(Value::as_str).map(Into::into).collect()
            }));
            bases.open.extend(expand(url, |before, name| open_values(before, &variables[name])));
            if bases.listed.len() > BASES_MAX || bases.open.len() > OPEN_MAX {
                return Err(Cause::TooManyBases(BASES_MAX));
            }
        }

        if bases.listed.is_empty() {
            bases.listed.insert(String::new());
        }
        Ok(bases)
    }
}

fn path(url: &str) -> &str {
    match url.split_once("//") {
        // Later in a URL, two slashes come from a value that begins with one.
        Some((scheme, rest)) if !scheme.contains('/') => {
            rest.find('/').map_or("", |at| &rest[at..])
        }
        _ => url,
    }
}

fn values(variable: &Value) -> impl Iterator<Item = &Value> {
    list(&variable["enum"]).iter().chain(list(&variable["default"]))
}

/// What can stand for `variable` in a URL that begins with `before`.
fn open_values(before: &str, variable: &Value) -> BTreeSet<String> {
    let text = |value: &Value| value.as_str().map_or_else(|| value.to_string(), Into::into);
    let mut all: BTreeSet<_> = values(variable).map(text).collect();
    let default = variable["default"].as_str().unwrap_or_default();
    let is_in_path =
        path(before).contains('/') || (default.starts_with('/') && !default.starts_with("//"));
    if !is_in_path {
        // Schemes, hosts and ports make no difference, so one of them stands for all.
        all.retain(|value| value.contains('/'));
        if all.is_empty() {
            all.insert(default.to_owned());
        }
    } else if list(&variable["enum"]).is_empty() {
        let inner = default.trim_matches('/');
        let segments = vec![ANY; inner.split('/').count()].join("/");
        all.retain(String::is_empty);
        all.extend([ANY, &segments].map(|any| match inner {
            "" => format!("{default}{any}"),
            _ => default.replacen(inner, any, 1),
        }));
    }
    all
}

/// The paths of `url`, for each value that `choices` gives from the URL so far and the name of a variable.
fn expand(url: &str, choices: impl Fn(&str, &str) -> BTreeSet<String>) -> Vec<String> {
    let Template { texts, names } = Template::new(url);
    let mut urls = vec![texts[0].to_owned()];
    for (name, text) in names.into_iter().zip(&texts[1..]) {
        let longer = urls.iter().flat_map(|url| {
            choices(url, name).into_iter().map(move |value| format!("{url}{value}{text}"))
        });
        urls = longer.take(OPEN_MAX + 1).collect();
    }

    let tidy = |url: &String| {
        let segments = path(url).split('/').filter(|segment| !matches!(*segment, "" | "."));
        segments.flat_map(|segment| ["/", segment]).collect()
    };
    urls.iter().map(tidy).collect()
}
