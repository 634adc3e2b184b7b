//! Finds the operation of a request. `matchit` cannot: real documents have several variables in a segment, as in
//! `{base}...{head}`, and templates that differ only in their names.

use super::Violation;
use crate::{document::Operation, template::Template};
use http::{Method, StatusCode};
use percent_encoding::percent_decode_str;
use std::{borrow::Cow, cmp::Reverse};

/// In order of precedence.
pub(super) struct Routes(Vec<Route>);

struct Route {
    /// For each segment, the texts around its variables.
    segments: Vec<Vec<String>>,
    names: Vec<String>,
    method: Method,
    operation: usize,
    /// Whether its base path is not among those that the document lists.
    is_open: bool,
}

/// Names, and their values in percent-encoding.
pub(super) type Pairs<'a> = Vec<(&'a str, String)>;

pub(super) fn decoded(text: &str) -> Cow<'_, str> {
    percent_decode_str(text).decode_utf8_lossy()
}

impl Routes {
    pub(super) fn new(operations: &[Operation]) -> Self {
        let mut routes = Vec::new();
        for (index, operation) in operations.iter().enumerate() {
            let bases = &operation.bases;
            for base in bases.listed.union(&bases.open) {
                let path = format!("{base}{}", operation.path);
                let texts = |segment| {
                    Template::new(segment)
                        .texts
                        .into_iter()
                        .map(|text| decoded(text).into())
                        .collect()
                };

                routes.push(Route {
                    segments: path.split('/').map(texts).collect(),
                    names: path
                        .split('/')
                        .flat_map(|segment| Template::new(segment).names)
                        .map(Into::into)
                        .collect(),
                    method: operation.method.parse().unwrap_or_default(),
                    operation: index,
                    is_open: !bases.listed.contains(base),
                });
            }
        }

        routes.sort_by_cached_key(|route| {
            let ranks =
                route.segments.iter().map(|texts| (texts.len() > 1, Reverse(texts.concat().len())));
            (route.is_open, ranks.collect::<Vec<_>>(), route.method != Method::HEAD)
        });
        Self(routes)
    }

    pub(super) fn find(
        &self,
        method: &Method,
        path: &str,
    ) -> Result<(usize, Pairs<'_>), Violation> {
        let segments: Vec<_> = path.split('/').map(decoded).collect();
        let mut allowed = Vec::new();
        let mut values = Vec::new();
        for route in self.0.iter().filter(|route| route.segments.len() == segments.len()) {
            values.clear();
            let mut pairs = route.segments.iter().zip(&segments);
            if !pairs.all(|(texts, segment)| capture(texts, segment, &mut values)) {
                continue;
            }
            allowed.push(route.method.clone());
            if route.method == Method::GET {
                allowed.push(Method::HEAD);
            }
            if allowed.contains(method) {
                return Ok((route.operation, route.variables(path, &values)));
            }
        }

        if allowed.is_empty() {
            return Err(Violation::new(StatusCode::NOT_FOUND, "path", "the API has no such path"));
        }
        allowed.sort_by(|one, other| one.as_str().cmp(other.as_str()));
        allowed.dedup();
        let message = "the path does not have this method";
        Err(Violation {
            allowed,
            ..Violation::new(StatusCode::METHOD_NOT_ALLOWED, "method", message)
        })
    }
}

impl Route {
    /// Its variables in `path`, whose decoded `values` are known.
    fn variables(&self, path: &str, values: &[&str]) -> Pairs<'_> {
        let mut values = values.iter();
        let mut encoded = Vec::new();
        for (texts, segment) in self.segments.iter().zip(path.split('/')) {
            let is_whole_segment = texts.len() == 2 && texts.iter().all(String::is_empty);
            for value in values.by_ref().take(texts.len() - 1) {
                // Only a whole segment still shows which of its separators were encoded.
                encoded.push(if is_whole_segment {
                    segment.to_owned()
                } else {
                    value.replace('%', "%25")
                });
            }
        }
        self.names.iter().map(String::as_str).zip(encoded).collect()
    }
}

/// Adds what stands between `texts` in `segment` to `values`, and says whether the segment matches. No variable is empty.
fn capture<'a>(texts: &[String], segment: &'a str, values: &mut Vec<&'a str>) -> bool {
    let [first, between @ .., last] = texts else { return texts[0] == segment };
    let inner = segment.strip_prefix(first).and_then(|rest| rest.strip_suffix(last));
    let Some(mut rest) = inner else { return false };
    for text in between {
        let Some((at, _)) = rest.match_indices(text).find(|(at, _)| *at > 0) else { return false };
        values.push(&rest[..at]);
        rest = &rest[at + text.len()..];
    }
    values.push(rest);
    !rest.is_empty()
}
