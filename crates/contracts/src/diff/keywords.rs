//! Whether a reader's alternative takes a writer's values of one type, keyword by keyword.

use super::{
    Verdict::{self, Breaking, Undecided},
    alternatives::{Alternative, is_equal, is_open},
    pair::{Fault, Pair, Way},
};
use crate::schemas::{Schemas, kind_of, list};
use serde_json::Value;
use std::{
    cmp::Ordering,
    collections::{BTreeSet, HashSet},
    ptr,
};

/// Each format, and one that has all its values.
const WIDER: [(&str, &str); 6] = [
    ("int32", "int64"),
    ("int32", "double"),
    ("float", "double"),
    ("uri", "uri-reference"),
    ("uri", "iri"),
    ("email", "idn-email"),
];

pub(super) struct Fit<'a, 'b> {
    schemas: &'a Schemas,
    writer: &'b Alternative<'a>,
    reader: &'b Alternative<'a>,
    way: Way,
    pub(super) faults: Vec<Fault>,
    /// The pairs that have to fit too, each with its place below the value.
    pub(super) inner: Vec<(String, Pair<'a>)>,
}

impl<'a, 'b> Fit<'a, 'b> {
    /// `readers` are all alternatives of the reader for this `kind`, because several may share out a list of values.
    pub(super) fn of(
        schemas: &'a Schemas,
        [writer, reader]: [&'b Alternative<'a>; 2],
        readers: &[&Alternative<'a>],
        kind: &str,
        way: Way,
    ) -> Self {
        let mut fit = Self { schemas, writer, reader, way, faults: Vec::new(), inner: Vec::new() };
        fit.values(readers, kind);
        match kind {
            "object" => fit.object(),
            "array" => fit.array(),
            "string" => {
                fit.bounds(&["minLength"], &["maxLength"]);
                fit.implied("pattern", Undecided, |one, other| {
                    one == other || matches!(other.as_str(), Some(".*" | "^.*$"))
                });
                fit.implied("contentMediaType", Breaking, Value::eq);
                fit.implied("contentEncoding", Breaking, Value::eq);
                fit.nested("contentSchema", "");
            }
            "integer" | "number" => {
                fit.bounds(&["minimum", "exclusiveMinimum"], &["maximum", "exclusiveMaximum"]);
                fit.implied("multipleOf", Breaking, |one, other| {
                    let times = one.as_f64().zip(other.as_f64()).map(|(one, other)| one / other);
                    times.is_some_and(|times| times >= 0.5 && (times - times.round()).abs() < 1e-9)
                });
            }
            _ => return fit,
        }

        if !matches!(kind, "object" | "array") {
            fit.implied("format", Breaking, |one, other| {
                one == other || WIDER.iter().any(|(narrow, wide)| one == narrow && other == wide)
            });
        }
        for keyword in ["not", "if"] {
            fit.implied(keyword, Undecided, |one, other| is_same(schemas, &[one], &[other]));
        }
        fit.nested("then", "");
        fit.nested("else", "");
        fit
    }

    fn fault(&mut self, verdict: Verdict, step: &str, message: impl std::fmt::Display) {
        self.faults.push(Fault {
            verdict,
            place: step.to_owned(),
            message: crate::bounded(message),
        });
    }

    fn unmatched(&mut self, keyword: &str) {
        self.fault(
            Breaking,
            "",
            format_args!("{keyword} was {}", self.way.say("added", "removed")),
        );
    }

    /// Each value that the reader has for `keyword` must follow from one of the writer's.
    fn implied(
        &mut self,
        keyword: &str,
        otherwise: Verdict,
        implies: impl Fn(&Value, &Value) -> bool,
    ) {
        let written = self.writer.all(keyword);
        for read in self.reader.all(keyword) {
            match written.first() {
                _ if *read == false || written.iter().any(|value| implies(value, read)) => {}
                None => self.unmatched(keyword),
                Some(_) if read.is_object() || read.is_array() => {
                    self.fault(otherwise, "", format_args!("{keyword} changed"))
                }
                Some(written) => {
                    let [old, new] = self.way.order([*written, read]);
                    self.fault(
                        otherwise,
                        "",
                        format_args!("{keyword} changed from {old} to {new}"),
                    );
                }
            }
        }
    }

    fn nested(&mut self, keyword: &str, step: &str) {
        self.pair(keyword, step, [self.writer.all(keyword), self.reader.all(keyword)]);
    }

    fn pair(&mut self, keyword: &str, step: &str, [written, mut read]: Pair<'a>) {
        read.retain(|schema| !is_open(schema));
        if read.iter().any(|schema| **schema == false)
            && !written.iter().any(|schema| **schema == false)
        {
            self.unmatched(&format!("{keyword}: false"));
        } else if !read.is_empty() {
            self.inner.push((step.to_owned(), [written, read]));
        }
    }

    fn values(&mut self, readers: &[&Alternative<'a>], kind: &str) {
        let is_spelled = self.way.is_text;
        match (&self.writer.values, &self.reader.values) {
            (_, None) => {}
            (None, _) if kind == "null" => {}
            (None, Some(read))
                if kind == "boolean"
                    && [true, false]
                        .iter()
                        .all(|boolean| read.iter().any(|one| *one == boolean)) => {}
            (None, _) => self.unmatched("a list of the only values"),
            (Some(written), _) => {
                let read: Vec<_> =
                    readers.iter().filter_map(|reader| reader.values.as_ref()).flatten().collect();
                let texts: HashSet<_> = read.iter().filter_map(|value| value.as_str()).collect();
                let is_read = |one: &Value| match one.as_str() {
                    Some(text) => texts.contains(text),
                    None => {
                        read.iter().any(|value| is_equal(one, value))
                            || (is_spelled && texts.contains(&*one.to_string()))
                    }
                };

                let lost: Vec<_> = written
                    .iter()
                    .filter(|value| kind_of(value) == kind && !is_read(value))
                    .map(ToString::to_string)
                    .collect();
                if !lost.is_empty() {
                    self.fault(
                        Breaking,
                        "",
                        format_args!(
                            "it can {} be {}",
                            self.way.say("no longer", "now"),
                            lost.join(" or ")
                        ),
                    );
                }
            }
        }
    }

    /// The second keyword of a side, if there is one, is its exclusive bound.
    fn bounds(&mut self, lower: &[&'static str], upper: &[&'static str]) {
        for (keywords, tighter) in [(lower, Ordering::Greater), (upper, Ordering::Less)] {
            let compare = |one: &(&Value, usize), other: &(&Value, usize)| {
                let order = order(one.0, other.0);
                (if tighter == Ordering::Less { order.reverse() } else { order })
                    .then(one.1.cmp(&other.1))
            };
            let [written, read] = [self.writer, self.reader].map(|side| {
                let all = keywords.iter().enumerate().flat_map(|(index, keyword)| {
                    side.all(keyword).into_iter().map(move |value| (value, index))
                });
                all.max_by(compare)
            });

            let show = |(value, index): (&Value, usize)| format!("{} {value}", keywords[index]);
            match (written, read) {
                // No count is below zero.
                (None, Some((bound, _)))
                    if *bound == 0 && keywords == lower && lower.len() == 1 => {}
                (None, Some(read)) => self.unmatched(&show(read)),
                (Some(written), Some(read)) if compare(&written, &read).is_lt() => {
                    let [old, new] = self.way.order([written, read]).map(show);
                    self.fault(Breaking, "", format_args!("{old} became {new}"));
                }
                _ => {}
            }
        }
    }

    fn array(&mut self) {
        self.bounds(&["minItems"], &["maxItems"]);
        self.bounds(&["minContains"], &["maxContains"]);
        self.implied("uniqueItems", Breaking, Value::eq);
        for keyword in ["items", "contains", "unevaluatedItems"] {
            self.nested(keyword, "[]");
        }

        let prefixes = [self.writer, self.reader].map(|side| side.all("prefixItems"));
        for index in
            0..prefixes.iter().flatten().map(|prefix| list(prefix).len()).max().unwrap_or(0)
        {
            let pair = [self.writer, self.reader].map(|side| {
                let own: Vec<_> = side
                    .all("prefixItems")
                    .into_iter()
                    .filter_map(|prefix| prefix.get(index))
                    .collect();
                if own.is_empty() { side.all("items") } else { own }
            });
            self.pair("items", &format!("[{index}]"), pair);
        }
    }

    fn object(&mut self) {
        self.members();
        self.bounds(&["minProperties"], &["maxProperties"]);
        self.pair("additionalProperties", ".*", [self.writer, self.reader].map(Alternative::rest));
        self.nested("propertyNames", ".*");
        for (keyword, step) in
            [("patternProperties", ".*"), ("dependentSchemas", ""), ("dependentRequired", "")]
        {
            for (name, read) in self.reader.entries(keyword) {
                let written: Vec<_> = self
                    .writer
                    .entries(keyword)
                    .filter(|(key, _)| *key == name)
                    .map(|(_, value)| value)
                    .collect();
                let is_promised = |one| written.iter().any(|names| list(names).contains(one));
                if !read.is_array() && !written.is_empty() {
                    self.pair(keyword, step, [written, vec![read]]);
                } else if !read.as_array().is_some_and(|names| names.iter().all(is_promised)) {
                    self.unmatched(&format!("{keyword} for {name}"));
                }
            }
        }
    }

    /// A writer is taken to send only the members that it names, unless it has a schema for the others.
    fn members(&mut self) {
        let Self { schemas, writer, reader, way, .. } = *self;
        let [promised, needed] = [writer, reader].map(Alternative::required);
        let names: BTreeSet<_> =
            writer.members.keys().chain(reader.members.keys()).chain(&needed).collect();
        for name in names {
            let step = format!(".{name}");
            let [written, read] = [writer, reader].map(|side| side.member(name));
            let is_marked =
                |all: &[&Value], mark| all.iter().any(|schema| schemas.is_marked(schema, mark));
            let hidden = if way.is_request { "readOnly" } else { "writeOnly" };
            let is_promised = promised.contains(name) && !is_marked(&written, hidden);
            let is_sent = (is_promised || !written.is_empty())
                && !is_marked(&written, hidden)
                && !written.iter().any(|schema| **schema == false);

            // An old client cannot rely on a member that was never described, or whose end was announced.
            let is_spared = !way.old_writes
                && written.is_empty()
                && (read.is_empty() || is_marked(&read, "deprecated"));
            if is_marked(&read, hidden) {
                continue;
            }

            if needed.contains(name) && !is_promised && !is_spared {
                self.fault(
                    Breaking,
                    &step,
                    way.say("it is now required", "it is no longer always sent"),
                );
            }

            if is_sent && read.iter().any(|schema| **schema == false) {
                self.fault(
                    Breaking,
                    &step,
                    way.say("it is no longer allowed", "it is new in a closed object"),
                );
            } else if is_sent {
                self.inner.push((step, [written, read]));
            }
        }
    }
}

/// The order of two numbers, exact for whole ones.
fn order(one: &Value, other: &Value) -> Ordering {
    let whole = |value: &Value| value.as_number()?.as_i128();
    let exact = whole(one).zip(whole(other)).map(|(one, other)| one.cmp(&other));
    exact.or_else(|| one.as_f64().partial_cmp(&other.as_f64())).unwrap_or(Ordering::Equal)
}

/// Whether the schemas are written alike, and so are all that they refer to.
pub(super) fn is_same(schemas: &Schemas, one: &[&Value], other: &[&Value]) -> bool {
    let mut todo: Vec<_> = one.iter().copied().zip(other.iter().copied()).collect();
    let mut seen = HashSet::new();
    while let Some((one, other)) = todo.pop() {
        match (one, other) {
            _ if !seen.insert([one, other].map(ptr::from_ref)) => {}
            (Value::Array(one), Value::Array(other)) if one.len() == other.len() => {
                todo.extend(one.iter().zip(other))
            }
            (Value::Object(own), Value::Object(others))
                if own.len() == others.len() && own.keys().all(|key| others.contains_key(key)) =>
            {
                let targets = schemas.target(one).zip(schemas.target(other));
                let members = own.iter().filter(|(key, _)| *key != "$ref" || targets.is_none());
                todo.extend(members.map(|(name, value)| (value, &other[name])).chain(targets));
            }
            _ if one == other => {}
            _ => return false,
        }
    }
    one.len() == other.len()
}
