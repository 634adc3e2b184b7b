//! Which rule a request gets. The cost of that does not grow with the number of routes, unless they have regular expressions.

use crate::{
    headers::{HeaderError, header_name},
    path::canonical,
    rule::{Rule, RuleOrder},
};
use http::{HeaderMap, HeaderName, Method, header};
use outrigger_calls::BadPath;
use outrigger_resources::gateway::{Match, PathMatch, ValueMatch};
use outrigger_server::http::Query;
use regex::Regex;
use std::{cmp::Reverse, collections::BTreeSet, sync::Arc};

/// Its keys come from the routes, not from clients, so a fast hash is safe.
type HashMap<K, V> = std::collections::HashMap<K, V, foldhash::fast::RandomState>;

/// What rules look at.
#[derive(Clone, Copy, Debug)]
pub(crate) struct RequestView<'a> {
    pub(crate) method: &'a Method,
    /// In lower case, without a port.
    pub(crate) host: &'a str,
    pub(crate) path: &'a str,
    pub(crate) query: &'a str,
    pub(crate) headers: &'a HeaderMap,
    pub(crate) is_grpc: bool,
}

/// One match of a rule.
#[derive(Debug)]
pub(crate) struct Entry {
    pub(crate) rule: Arc<Rule>,
    /// Its path is canonical, and a prefix has no slash at its end.
    pub(crate) spec: Match,
    path_expression: Option<Regex>,
    /// One for each header of `spec`, in the same order.
    headers: Vec<HeaderCondition>,
    /// One for each query parameter of `spec`, in the same order; `None` where the value is compared as text.
    query_expressions: Vec<Option<Regex>>,
}

#[derive(Debug)]
struct HeaderCondition {
    name: HeaderName,
    /// `None` if the value is compared as text.
    expression: Option<Regex>,
}

/// What decides between entries of one host, the weightiest first. The least wins.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Precedence {
    kind: PathMatch,
    /// 0 for an expression, whose length says nothing about how much it matches.
    path_length: Reverse<usize>,
    is_grpc: Reverse<bool>,
    has_method: Reverse<bool>,
    header_count: Reverse<usize>,
    query_count: Reverse<usize>,
    rank: String,
    order: RuleOrder,
}

/// Why a match cannot be compiled.
#[derive(Debug, thiserror::Error)]
pub(crate) enum MatchError {
    #[error("{expression:?} is no regular expression: {error}")]
    Expression { expression: String, error: regex::Error },
    #[error("{path} cannot be matched: {error}")]
    Path { path: String, error: BadPath },
    #[error(transparent)]
    Header(#[from] HeaderError),
}

/// The condition of a match that a request does not meet.
#[derive(Clone, Copy)]
pub(crate) enum Mismatch<'a> {
    Path,
    Protocol,
    Method,
    Header(&'a str),
    QueryParameter(&'a str),
}

/// An expression that must match all of a text.
fn anchored(expression: &str) -> Result<Regex, MatchError> {
    // It is first compiled alone, since the group around it could make `a)(b` valid.
    Regex::new(expression)
        .and_then(|_| Regex::new(&format!("^(?:{expression})$")))
        .map_err(|error| MatchError::Expression { expression: expression.to_owned(), error })
}

fn expression_of(wanted: &ValueMatch) -> Result<Option<Regex>, MatchError> {
    if wanted.is_regex { anchored(&wanted.value).map(Some) } else { Ok(None) }
}

/// Whether `value` is as `wanted`, of which `expression` is the compiled form.
fn fits(wanted: &ValueMatch, expression: Option<&Regex>, value: &str) -> bool {
    match expression {
        Some(expression) => expression.is_match(value),
        None => wanted.value == value,
    }
}

/// The patterns that cover `host`, the most specific first: for `a.example`, these are `a.example`, `.example` and the empty one.
pub(crate) fn patterns(host: &str) -> impl Iterator<Item = &str> {
    let dots = host.bytes().enumerate().filter(|(_, byte)| *byte == b'.');
    let wildcards = dots.map(|(at, _)| &host[at..]);
    let any_host = if host.is_empty() { None } else { Some("") };
    std::iter::once(host).chain(wildcards).chain(any_host)
}

/// Those [`patterns`] that may be among the `known` ones. Often no host is named at all, and then one look-up is enough.
pub(crate) fn patterns_among<'a, 'k>(
    host: &'a str,
    mut known: impl Iterator<Item = &'k String>,
) -> impl Iterator<Item = &'a str> {
    patterns(if known.any(|pattern| !pattern.is_empty()) { host } else { "" })
}

/// A host name as one of [`patterns`].
pub(crate) fn pattern(hostname: &str) -> &str {
    hostname.trim_start_matches('*')
}

/// The patterns of those `hostnames` of a route that overlap the host name of a `listener`. No names stand for all.
pub(crate) fn patterns_at_listener<'a>(
    hostnames: &'a [String],
    listener: &str,
) -> BTreeSet<&'a str> {
    let listener = pattern(listener);
    let covers = |wide: &str, narrow: &str| {
        wide == narrow || (wide.is_empty() || wide.starts_with('.')) && narrow.ends_with(wide)
    };
    let mut served: BTreeSet<_> = hostnames.iter().map(|hostname| pattern(hostname)).collect();
    if hostnames.is_empty() {
        served.insert("");
    }
    served.retain(|name| covers(name, listener) || covers(listener, name));
    served
}

impl Entry {
    pub(crate) fn new(rule: &Arc<Rule>, mut spec: Match) -> Result<Self, MatchError> {
        let path_expression = if spec.kind == PathMatch::Regex {
            Some(anchored(&spec.path)?)
        } else {
            let canonical_path = canonical(&spec.path)
                .map_err(|error| MatchError::Path { path: spec.path.clone(), error })?;
            let mut path = canonical_path.as_str();
            if spec.kind == PathMatch::Prefix {
                path = path.trim_end_matches('/');
            }
            spec.path = path.to_owned();
            None
        };

        let mut headers = Vec::with_capacity(spec.headers.len());
        for wanted in &spec.headers {
            let name = header_name(&wanted.name)?;
            headers.push(HeaderCondition { name, expression: expression_of(wanted)? });
        }
        let query_expressions = spec.query.iter().map(expression_of).collect::<Result<_, _>>()?;
        Ok(Self { rule: Arc::clone(rule), spec, path_expression, headers, query_expressions })
    }

    /// Among the entries of one host, the least wins. Ties go to the rank and the name of the route, and then to the earlier rule.
    pub(crate) fn precedence(&self) -> impl Ord + use<> {
        let Match { kind, path, method, headers, query } = &self.spec;
        Precedence {
            kind: *kind,
            path_length: Reverse(if *kind == PathMatch::Regex { 0 } else { path.len() }),
            is_grpc: Reverse(self.rule.is_grpc),
            has_method: Reverse(method.is_some()),
            header_count: Reverse(headers.len()),
            query_count: Reverse(query.len()),
            rank: self.rule.resolved.rank.clone(),
            order: self.rule.order.clone(),
        }
    }

    pub(crate) fn header_names(&self) -> impl Iterator<Item = &HeaderName> {
        self.headers.iter().map(|condition| &condition.name)
    }

    /// The first condition that does not hold.
    pub(crate) fn mismatch(&self, asked: &RequestView<'_>) -> Option<Mismatch<'_>> {
        let Match { kind, path, method, .. } = &self.spec;
        let has_path = match &self.path_expression {
            Some(expression) => expression.is_match(asked.path),
            // A prefix ends with a segment: `/a` does not cover `/ab`.
            None => asked.path.strip_prefix(path).is_some_and(|rest| {
                rest.is_empty() || (*kind == PathMatch::Prefix && rest.starts_with('/'))
            }),
        };
        if !has_path {
            return Some(Mismatch::Path);
        }
        if self.rule.is_grpc && !asked.is_grpc {
            return Some(Mismatch::Protocol);
        }
        if method.is_some_and(|method| method != asked.method) {
            return Some(Mismatch::Method);
        }

        for (wanted, HeaderCondition { name, expression }) in
            self.spec.headers.iter().zip(&self.headers)
        {
            // The lines of a repeated header mean the same as one list (RFC 9110, 5.3).
            let values: Vec<_> = asked
                .headers
                .get_all(name)
                .iter()
                .map(|value| String::from_utf8_lossy(value.as_bytes()))
                .collect();
            if values.is_empty() || !fits(wanted, expression.as_ref(), &values.join(",")) {
                return Some(Mismatch::Header(&wanted.name));
            }
        }

        for (wanted, expression) in self.spec.query.iter().zip(&self.query_expressions) {
            // Of a repeated parameter, only the first counts.
            let parameter = Query(asked.query).pairs().find(|(name, _)| *name == *wanted.name);
            if !parameter.is_some_and(|(_, value)| fits(wanted, expression.as_ref(), &value)) {
                return Some(Mismatch::QueryParameter(&wanted.name));
            }
        }
        None
    }
}

/// The entries of one listener, by the [`pattern`] of their host.
#[derive(Debug, Default)]
pub(crate) struct Hosts(pub(crate) HashMap<String, Paths>);

/// The entries of one host pattern.
#[derive(Debug, Default)]
pub(crate) struct Paths {
    /// In the order of their precedence.
    pub(crate) all: Vec<Arc<Entry>>,
    /// This and the next two hold indexes into `all`, in ascending order.
    exact: HashMap<String, Vec<usize>>,
    expressions: Vec<usize>,
    prefixes: HashMap<String, Vec<usize>>,
    /// In bytes. It bounds the look-ups for a path, however many segments a client gives it.
    longest_prefix: usize,
}

impl Paths {
    /// Must follow the last change of `all`.
    pub(crate) fn index(&mut self) {
        self.all.sort_by_cached_key(|entry| entry.precedence());
        for (at, Match { kind, path, .. }) in self.all.iter().map(|entry| &entry.spec).enumerate() {
            match kind {
                PathMatch::Exact => self.exact.entry(path.clone()).or_default().push(at),
                PathMatch::Regex => self.expressions.push(at),
                PathMatch::Prefix => self.prefixes.entry(path.clone()).or_default().push(at),
            }
        }
        self.longest_prefix = self.prefixes.keys().map(String::len).max().unwrap_or(0);
    }

    /// The entries whose path may match, in the order of their precedence.
    fn candidates<'a>(&'a self, path: &str) -> impl Iterator<Item = &'a Arc<Entry>> {
        let exact = self.exact.get(path);

        // The path up to the end of each of its segments, the longest first.
        let ends = (0..path.len().min(self.longest_prefix) + 1).rev();
        let segment_ends =
            ends.filter(|end| path.as_bytes().get(*end).is_none_or(|next| *next == b'/'));
        let prefixes = segment_ends.filter_map(|end| self.prefixes.get(&path[..end]));

        let index_lists = exact.into_iter().chain([&self.expressions]).chain(prefixes);
        index_lists.flatten().map(|at| &self.all[*at])
    }
}

impl Hosts {
    /// Copies in lower case of the guarded entries whose paths have capital letters. A folded path could not match the originals.
    pub(crate) fn folded_guards(&self) -> Self {
        let mut folded = Self::default();
        for (host, paths) in &self.0 {
            for Entry { rule, spec, .. } in paths.all.iter().map(|entry| &**entry) {
                let is_guarded = rule.policies.iter().any(|policy| policy.is_restricted);
                let path = spec.path.to_ascii_lowercase();
                if is_guarded && spec.kind != PathMatch::Regex && path != spec.path {
                    let copy = Entry::new(rule, Match { path, ..spec.clone() });
                    folded.0.entry(host.clone()).or_default().all.extend(copy.map(Arc::new));
                }
            }
        }

        folded.0.values_mut().for_each(Paths::index);
        folded
    }

    /// The entries that a request may match once it has the headers that its preflight announces. A preflight has only their names.
    pub(crate) fn by_announced_headers<'a>(
        &'a self,
        preflight: RequestView<'_>,
    ) -> impl Iterator<Item = &'a Arc<Entry>> {
        let is_announced = move |name: &str| {
            let lines = preflight.headers.get_all(header::ACCESS_CONTROL_REQUEST_HEADERS);
            let mut names =
                lines.iter().filter_map(|line| line.to_str().ok()).flat_map(|line| line.split(','));
            names.any(|listed| listed.trim().eq_ignore_ascii_case(name))
        };

        patterns(preflight.host)
            .filter_map(|pattern| self.0.get(pattern))
            .flat_map(move |paths| paths.candidates(preflight.path))
            .filter(move |entry| {
                matches!(entry.mismatch(&preflight), Some(Mismatch::Header(name)) if is_announced(name))
            })
    }

    /// The entry that wins. `looked_at` gets the headers on which that has depended.
    pub(crate) fn find(
        &self,
        asked: &RequestView<'_>,
        looked_at: &mut Vec<HeaderName>,
    ) -> Option<&Arc<Entry>> {
        patterns_among(asked.host, self.0.keys())
            .filter_map(|pattern| self.0.get(pattern))
            .flat_map(|paths| paths.candidates(asked.path))
            .find(|entry| {
                let mismatch = entry.mismatch(asked);
                // An entry that fails for another reason would fail with any headers.
                if matches!(mismatch, None | Some(Mismatch::Header(_))) {
                    for name in entry.header_names() {
                        if !looked_at.contains(name) {
                            looked_at.push(name.clone());
                        }
                    }
                }
                mismatch.is_none()
            })
    }
}
