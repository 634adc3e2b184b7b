//! Finds what a new version of a document breaks for the clients of the old one.
//!
//! Whoever reads a message must accept all that its writer may send. The old client writes requests and the new server reads them;
//! for responses it is the other way round, and for webhooks both are turned.

mod alternatives;
mod graph;
mod keywords;
mod pair;

use crate::{
    DocumentError, bounded,
    document::{self, Message, Operation, Parameter},
    files::Files,
    media,
    schemas::{Id, Purpose, Schemas},
    template::Template,
};
use graph::Graph;
use pair::Way;
use serde::Serialize;
use std::{collections::HashMap, path::Path};

/// A difference that breaks clients, or may.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct Change {
    /// Such as `GET /orders/{id}` or `POST webhook shipped`, as the old document has it.
    pub operation: String,
    /// Such as `query.limit` or `response.200.body.items[].count`.
    pub place: String,
    /// What changed.
    pub message: String,
    /// How sure it is that clients break.
    pub verdict: Verdict,
}

/// Whether a [`Change`] is known to break clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Verdict {
    /// The documents do not settle it.
    Undecided,
    /// A client that follows the old document can fail.
    Breaking,
}

/// The changes from `old` to `new` that break clients or may, sorted. Harmless ones are not listed.
///
/// # Errors
/// A document cannot be read, or the two are too large to compare.
pub fn diff(old: &Path, new: &Path) -> Result<Vec<Change>, DocumentError> {
    let mut schemas = Schemas::default();
    let old = document::read(&Files::default(), old, &mut schemas, Purpose::Compare)?;
    let new = document::read(&Files::default(), new, &mut schemas, Purpose::Compare)?;
    let key = |operation: &Operation| {
        (
            operation.is_webhook,
            operation.method.clone(),
            Template::new(&operation.path).texts.join("{}"),
        )
    };

    let mut successors = HashMap::<_, Vec<_>>::new();
    for operation in &new {
        successors.entry(key(operation)).or_default().push(operation);
    }

    let graph = Graph::new(&schemas);
    let mut comparison =
        Comparison { graph, operation: String::new(), changes: Vec::new(), roots: Vec::new() };
    for old in &old {
        let kind = if old.is_webhook { "webhook " } else { "" };
        comparison.operation = format!("{} {kind}{}", old.method, old.path);
        let new = successors
            .get(&key(old))
            .and_then(|candidates| candidates.iter().max_by_key(|new| new.path == old.path));
        match (new, &old.sunset) {
            (Some(new), _) => comparison.operations(old, new),
            (None, _) if !old.is_deprecated => comparison.breaks("operation", "it was removed"),
            (None, Some(day)) => comparison.add(
                Verdict::Undecided,
                "operation",
                &format!("it was removed, and is promised until {day}"),
            ),
            (None, None) => {}
        }
    }

    comparison.graph.solve()?;
    for (operation, place, node) in std::mem::take(&mut comparison.roots) {
        comparison.operation = operation;
        for fault in comparison.graph.faults(node) {
            comparison.add(fault.verdict, &format!("{place}{}", fault.place), &fault.message);
        }
    }
    comparison.changes.sort();
    comparison.changes.dedup();
    Ok(comparison.changes)
}

struct Comparison<'a> {
    graph: Graph<'a>,
    operation: String,
    changes: Vec<Change>,
    /// The pairs of schemas in the graph, each with its operation and place.
    roots: Vec<(String, String, usize)>,
}

impl Comparison<'_> {
    fn add(&mut self, verdict: Verdict, place: &str, message: &str) {
        let [operation, place, message] = [&self.operation, place, message].map(bounded);
        self.changes.push(Change { operation, place, message, verdict });
    }

    fn breaks(&mut self, place: &str, message: &str) {
        self.add(Verdict::Breaking, place, message);
    }

    fn schemas(&mut self, place: &str, both: [Option<Id>; 2], way: Way) {
        let node = self.graph.root(way.order(both), way);
        self.roots.push((self.operation.clone(), place.to_owned(), node));
    }

    fn operations(&mut self, old: &Operation, new: &Operation) {
        for way in
            old.security.iter().filter(|has| !new.security.iter().any(|needs| needs.is_subset(has)))
        {
            let had = way.iter().map(String::as_str).collect::<Vec<_>>().join(", ");
            let had = if had.is_empty() { "no credentials" } else { &had };
            self.breaks("security", &format!("a request with {had} is no longer let in"));
        }

        let way = Way { is_request: true, old_writes: !old.is_webhook, is_text: false };
        self.messages("", [&old.request, &new.request], [&old.path, &new.path], way);
        let way = Way { is_request: false, old_writes: old.is_webhook, is_text: false };
        for (status, before) in &old.responses {
            let range = format!("{}XX", status.chars().next().unwrap_or_default());
            let find = |status: &str| new.responses.iter().find(|(code, _)| code == status);
            let place = format!("response.{}", status.to_lowercase());
            match find(status).or_else(|| find(&range)) {
                Some((_, after)) => {
                    self.messages(&format!("{place}."), [before, after], ["", ""], way)
                }
                None if status.starts_with('2') => self.breaks(&place, "it was removed"),
                None => {}
            }
        }
    }

    fn messages(&mut self, prefix: &str, both: [&Message; 2], paths: [&str; 2], way: Way) {
        let [writer, reader] = way.order(both);
        let [written_path, read_path] = way.order(paths);
        // The name of a path's variable is not on the wire; its position is.
        let key = |parameter: &Parameter, path| {
            let position = Template::new(path)
                .names
                .iter()
                .position(|name| parameter.location == "path" && *name == parameter.name);
            position.ok_or_else(|| parameter.place())
        };

        let written: HashMap<_, _> = writer
            .parameters
            .iter()
            .map(|parameter| (key(parameter, written_path), parameter))
            .collect();
        let required = way.say("it is now required", "it is no longer always sent");
        for read in &reader.parameters {
            let place = format!("{prefix}{}", read.place());
            let written = written.get(&key(read, read_path));
            if read.is_required
                && read.location != "path"
                && !written.is_some_and(|written| written.is_required)
            {
                self.breaks(&place, required);
            }

            let Some(written) = written else { continue };
            if self.graph.spelling(written) != self.graph.spelling(read)
                && self.graph.spelling(written).is_some()
            {
                self.add(Verdict::Undecided, &place, "its style, explode or media type changed");
            }
            let way = Way { is_text: !media::is_json(&read.style), ..way };
            match self.graph.item_root([written, read], way) {
                Some(node) => self.roots.push((self.operation.clone(), place, node)),
                None => self.schemas(&place, way.order([written.schema, read.schema]), way),
            }
        }

        let place = format!("{prefix}body");
        let [old, new] = both;
        if reader.requires_body && !writer.requires_body {
            self.breaks(&place, required);
        }

        for (name, before) in &old.content {
            // A client that takes a range of media types also takes one within it, and `+json` is JSON.
            let range = name.replace("application/json", "application/*json");
            let narrower = || {
                new.content
                    .iter()
                    .find(|(media, _)| !way.old_writes && media::closeness(&range, media).is_some())
            };
            match media::best(&new.content, name).or_else(narrower) {
                Some((_, after)) => self.schemas(
                    &place,
                    [*before, *after],
                    Way { is_text: !media::is_json(name) && !name.contains('*'), ..way },
                ),
                None => self.breaks(&place, &format!("the media type {name} was removed")),
            }
        }
    }
}
