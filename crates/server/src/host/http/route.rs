//! The HTTP route table and its matching. Every block declares its rows with [`routes!`](crate::routes), and one search
//! covers them all.

use super::{Exchange, document::Document};
use crate::{errors::Fault, reply::Reply};
use foldhash::fast::RandomState;
use http::Method;
use outrigger_calls::Body;
use outrigger_kernel::BoxFuture;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::collections::HashMap;

/// Answers a request.
pub type Handler = for<'a> fn(&'a Exchange<'a>, Body) -> BoxFuture<'a, Result<Reply, Fault>>;

/// The method `GET`.
pub const GET: &[Method] = &[Method::GET];
/// The methods of health probes.
pub const PROBE: &[Method] = &[Method::GET, Method::HEAD];
/// The method `POST`.
pub const POST: &[Method] = &[Method::POST];
/// The method `PUT`.
pub const PUT: &[Method] = &[Method::PUT];
/// The method `DELETE`.
pub const DELETE: &[Method] = &[Method::DELETE];
/// The methods of writes; clients use either.
pub const WRITE: &[Method] = &[Method::POST, Method::PUT];
/// Any method.
pub const ANY: &[Method] = &[];

/// A stable route.
pub const V1: &[&str] = &["v1.0"];
/// A route that may still change.
pub const ALPHA1: &[&str] = &["v1.0-alpha1"];
/// A stable route that is still served under its former alpha version.
pub const V1_AND_ALPHA1: &[&str] = &["v1.0", "v1.0-alpha1"];

/// A row of the route table.
#[derive(Debug)]
pub struct Route {
    /// The methods it is served for; empty for all. Clients use the first.
    pub methods: &'static [Method],
    /// The versions it is served under. Metrics and clients use the first.
    pub versions: &'static [&'static str],
    /// The path after the version: `{a}` matches one segment, `{a?}` one or none, `{a+}` one or more, `{a*}` the rest.
    pub path: &'static str,
    /// The operation, as logs and spans name it.
    pub name: &'static str,
    /// The API's name in allow and deny lists, if that is not the first segment of the path.
    pub api: Option<&'static str>,
    /// Who may use it.
    pub access: Access,
    /// The least role with which it can be used in the console; `None` if it cannot.
    pub role: Option<Role>,
    /// Answers its requests.
    pub handler: Handler,
    /// Adds it to the OpenAPI document.
    pub document: fn(&Route, &mut Document),
}

/// Who may use a route. `Owner` and `Admin` restrict only a runtime that has an [admin token](crate::AdminToken).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Access {
    /// Everybody, without the API token.
    Probe,
    /// Every client of the API. The route changes nothing.
    Read,
    /// Every client of the API. The route does an app's ordinary work.
    App,
    /// Every client for its own app, and a client with the admin token for the app that the parameter `appID` names.
    Owner,
    /// Only a client with the admin token. The route changes what other apps get, or overrides the app's rules.
    Admin,
}

/// What a token of the console allows. Each role includes the ones before it.
#[derive(
    Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Role {
    /// Seeing counts, traces and problems, but no payloads.
    Metrics,
    /// Seeing payloads too.
    Read,
    /// Acting, in the console and through operators' routes.
    Write,
}

/// A route that is in no OpenAPI document, since it only answers that something is not served, or has no path.
pub(crate) const fn unlisted(
    versions: &'static [&'static str],
    path: &'static str,
    name: &'static str,
    handler: Handler,
) -> Route {
    Route {
        methods: ANY,
        versions,
        path,
        name,
        api: None,
        access: Access::App,
        role: None,
        handler,
        document: |_, _| {},
    }
}

/// The version in a path, as allow and deny lists name it.
pub(crate) fn short_version(version: &str) -> &'static str {
    match version {
        "v1.0-alpha1" => "v1alpha1",
        "v1.0-alpha2" => "v1alpha2",
        "v1.0-beta1" => "v1beta1",
        _ => "v1",
    }
}

/// The most placeholders in the path of a route.
pub(crate) const PLACEHOLDERS_MAX: usize = 5;

/// The routes of all blocks as they are searched, once for each version.
pub struct Table {
    /// Sorted by the first segment of their paths.
    rows: Vec<Row>,
    /// The places of the rows whose paths begin with a version and a segment, such as `v1.0/state`.
    by_start: HashMap<String, Vec<usize>, RandomState>,
}

struct Row {
    route: &'static Route,
    version: &'static str,
    /// See [`Matched::version`].
    short_version: &'static str,
    api: &'static str,
    template: String,
    /// The segments of the route's path after the first, parsed once.
    segments: Vec<Segment>,
}

impl Row {
    fn new(route: &'static Route, version: &'static str) -> Self {
        let first = route.versions.first().unwrap_or(&version);
        let template = format!("/{first}/{}", route.path.replace(['?', '*', '+'], ""));
        let (name, rest) = cut(route.path);
        assert!(
            rest.matches('{').count() <= PLACEHOLDERS_MAX,
            "{template} has too many placeholders"
        );
        Self {
            route,
            version,
            short_version: short_version(version),
            api: route.api.unwrap_or(name),
            template,
            segments: segments(rest),
        }
    }
}

/// A segment of the path of a route.
enum Segment {
    Word(&'static str),
    /// `{a}`
    One,
    /// `{a?}`
    Optional,
    /// `{a+}`, with the word that follows it, if any.
    UpTo(&'static str),
    /// `{a*}`
    Rest,
}

fn segments(mut template: &'static str) -> Vec<Segment> {
    let mut segments = Vec::new();
    while !template.is_empty() {
        let (segment, after) = cut(template);
        segments.push(match segment.as_bytes() {
            [b'{', .., b'?', b'}'] => Segment::Optional,
            [b'{', .., b'*', b'}'] => Segment::Rest,
            [b'{', .., b'+', b'}'] => Segment::UpTo(cut(after).0),
            [b'{', ..] => Segment::One,
            _ => Segment::Word(segment),
        });
        template = after;
    }
    segments
}

/// The route that a request matched.
#[derive(Clone, Copy, Debug)]
pub struct Matched<'a> {
    /// The route.
    pub route: &'static Route,
    /// The API it belongs to, as allow and deny lists name it.
    pub api: &'static str,
    /// The route as a template: the `path` label of metrics.
    pub template: &'static str,
    /// As allow and deny lists spell it: `v1`, `v1alpha1`.
    pub version: &'static str,
    /// The values of the placeholders.
    values: [&'a str; PLACEHOLDERS_MAX],
}

impl<'a> Matched<'a> {
    /// The values of the placeholders, still percent-encoded; empty for an optional one that is absent.
    #[must_use]
    pub fn values<P: Default + AsMut<[&'a str]>>(&self) -> P {
        let mut values = P::default();
        values.as_mut().iter_mut().zip(&self.values).for_each(|(value, found)| *value = found);
        values
    }

    /// A match for a route that has no path.
    pub(crate) fn without_path(route: &'static Route) -> Self {
        Self { route, api: "invoke", template: "other", version: "v1", values: Default::default() }
    }

    /// Whether it is a health probe, which needs no token and can be left out of logs.
    pub(crate) fn is_probe(&self) -> bool {
        self.route.access == Access::Probe
    }

    /// Whether the public port serves it.
    pub(crate) fn is_public(&self) -> bool {
        self.is_probe() || self.route.name == "GetMetadata"
    }
}

impl Table {
    pub(crate) fn new(routes: impl Iterator<Item = &'static Route>) -> Self {
        let rows_of = |route: &'static Route| {
            route.versions.iter().map(move |version| Row::new(route, version))
        };
        let mut rows = Vec::from_iter(routes.flat_map(rows_of));
        rows.sort_by_key(|row| cut(row.route.path).0);

        let mut by_start: HashMap<_, Vec<usize>, _> = HashMap::default();
        for (place, row) in rows.iter().enumerate() {
            let start = format!("{}/{}", row.version, cut(row.route.path).0);
            by_start.entry(start).or_default().push(place);
        }
        Self { rows, by_start }
    }

    /// Every route, once for each of its versions, with that version and the name of its API.
    pub fn all(&self) -> impl Iterator<Item = (&'static Route, &'static str, &'static str)> {
        self.rows.iter().map(|row| (row.route, row.version, row.api))
    }

    /// The route of a cleaned path.
    pub fn find<'a>(&'static self, method: &Method, path: &'a str) -> Option<Matched<'a>> {
        let path = path.strip_prefix('/')?;
        let (version, rest) = split_segment(path)?;
        let (name, rest) = cut(rest);
        let start = &path[..version.len() + "/".len() + name.len()];
        self.by_start.get(start)?.iter().find_map(|place| {
            let Row { route, api, template, short_version, segments, .. } = &self.rows[*place];
            if !route.methods.is_empty() && !route.methods.contains(method) {
                return None;
            }
            let values = placeholders(segments, rest)?;
            Some(Matched { route, api, template, version: short_version, values })
        })
    }
}

/// The values of the placeholders, if `path` matches `segments`. A cleaned path has no empty segments.
fn placeholders<'a>(
    segments: &[Segment],
    mut path: &'a str,
) -> Option<[&'a str; PLACEHOLDERS_MAX]> {
    let mut values = [""; PLACEHOLDERS_MAX];
    let mut unfilled = values.iter_mut();
    for segment in segments {
        let (found, rest) = match segment {
            Segment::Word(word) => {
                let rest = path.strip_prefix(word)?;
                path = if rest.is_empty() { rest } else { rest.strip_prefix('/')? };
                continue;
            }
            Segment::One => Some(cut(path)).filter(|(first, _)| !first.is_empty())?,
            Segment::Optional => cut(path),
            Segment::UpTo(word) => up_to(path, word)?,
            Segment::Rest => (path, ""),
        };
        if let Some(value) = unfilled.next() {
            *value = found;
        }
        path = rest;
    }
    path.is_empty().then_some(values)
}

/// Splits off the first segment.
fn cut(path: &str) -> (&str, &str) {
    split_segment(path).unwrap_or((path, ""))
}

/// What is before and after the first slash.
pub(super) fn split_segment(path: &str) -> Option<(&str, &str)> {
    // For a few bytes, a loop is much faster than `split_once`.
    let end = path.bytes().position(|byte| byte == b'/')?;
    Some((&path[..end], &path[end + 1..]))
}

/// Splits off at least one segment, up to the first that equals `word`; all of them if `word` is empty.
fn up_to<'a>(path: &'a str, word: &str) -> Option<(&'a str, &'a str)> {
    if word.is_empty() {
        return (!path.is_empty()).then_some((path, ""));
    }
    let mut rests = path.match_indices('/').map(|(at, _)| path.split_at(at));
    let (name, rest) = rests.find(|(_, rest)| cut(&rest[1..]).0 == word)?;
    Some((name, &rest[1..]))
}
