//! Checks the crate table of `ARCHITECTURE.md` against the dependencies in the manifests.
//!
//! Findings: a crate that is only in the table or only in `cargo metadata`, a dependency that does not point to a lower
//! layer, and a dependency on an engine from a crate that is not listed for it.

use super::Source;
use crate::workspace::{Dependency, Workspace};
use anyhow::{Context, Result};
use std::collections::BTreeMap;

const PREFIX: &str = "outrigger-";

/// Workspace members outside the layers: they may depend on any crate, and no crate may depend on them.
const OUTSIDE: [&str; 4] = ["tests", "fuzz", "benches", "xtask"];

/// The layer whose crates may only be dev-dependencies of other layers.
const DEVELOPMENT_LAYER: &str = "dev";

/// The crates that may depend on an engine.
const ENGINE_USERS: &[&str] =
    &["backups", "settings", "credentials", "membership", "node", "outrigger"];

struct Edge {
    from: String,
    to: String,
    development: bool,
}

pub(super) fn check(sources: &[Source]) -> Result<Vec<String>> {
    let architecture = sources
        .iter()
        .find(|source| source.path.as_os_str() == "ARCHITECTURE.md")
        .context("there is no ARCHITECTURE.md")?;
    let table = table(&architecture.text);
    let (members, edges) = workspace()?;
    let mut findings = Vec::new();
    for member in &members {
        if !table.contains_key(member) {
            findings.push(format!("ARCHITECTURE.md: crate `{member}` is missing from the table"));
        }
    }

    for name in table.keys() {
        if !members.contains(name) {
            findings
                .push(format!("ARCHITECTURE.md: the table names `{name}`, which does not exist"));
        }
    }
    findings.extend(edges.iter().filter_map(|edge| judge(edge, &table)));
    Ok(findings)
}

/// Rows of the form `| layer | ``crate`` | sentence |`.
fn table(text: &str) -> BTreeMap<String, String> {
    let mut rows = BTreeMap::new();
    for line in text.lines() {
        let cells: Vec<&str> = line.split('|').map(str::trim).collect();
        let [_, layer, name, sentence, ..] = cells[..] else { continue };
        let known_layer = layer.parse::<u8>().is_ok() || layer == DEVELOPMENT_LAYER;
        if let (true, Some(name)) = (known_layer && !sentence.is_empty(), unquoted(name)) {
            rows.insert(name.to_owned(), layer.to_owned());
        }
    }
    rows
}

fn unquoted(cell: &str) -> Option<&str> {
    cell.strip_prefix('`')?.strip_suffix('`')
}

/// The layered crates and their dependencies on each other.
fn workspace() -> Result<(Vec<String>, Vec<Edge>)> {
    let mut names = Vec::new();
    let mut edges = Vec::new();
    for package in Workspace::load()?.packages {
        let Some(from) = house_name(&package.name) else { continue };
        for Dependency { name, development } in package.dependencies {
            let Some(to) = house_name(&name) else { continue };
            edges.push(Edge { from: from.clone(), to, development });
        }
        names.push(from);
    }
    let inside = |name: &String| !OUTSIDE.contains(&name.as_str());
    Ok((names.into_iter().filter(inside).collect(), edges))
}

/// A package's name in the table: `outrigger-state` is `state`; `outrigger` keeps its name.
fn house_name(name: &str) -> Option<String> {
    let ours = name.starts_with("outrigger") || name == "xtask";
    ours.then(|| name.strip_prefix(PREFIX).unwrap_or(name).to_owned())
}

/// The rule that one dependency violates, if any.
fn judge(edge: &Edge, table: &BTreeMap<String, String>) -> Option<String> {
    let Edge { from, to, development } = edge;
    if OUTSIDE.contains(&from.as_str()) {
        return None;
    }
    if OUTSIDE.contains(&to.as_str()) {
        return Some(format!("crate `{from}` uses `{to}`, which only checks the house"));
    }

    let from_layer = table.get(from)?;
    let to_layer = table.get(to)?;
    if to_layer == DEVELOPMENT_LAYER {
        return (!development && from_layer != DEVELOPMENT_LAYER)
            .then(|| format!("crate `{from}` uses `{to}` outside its tests"));
    }

    let tests_engines = from.starts_with("engine-") || from_layer == DEVELOPMENT_LAYER;
    if *development && tests_engines && to.starts_with("engine-") {
        // An engine that wraps others is tested with a real one, and the simulator runs whole nodes.
        return None;
    }
    if to.starts_with("engine-") && !ENGINE_USERS.contains(&from.as_str()) {
        return Some(format!(
            "crate `{from}` knows the engine `{to}`; only {} may",
            ENGINE_USERS.join(", ")
        ));
    }

    let down = from_layer == DEVELOPMENT_LAYER || number(to_layer) < number(from_layer);
    (!down).then(|| {
        format!(
            "crate `{from}` (layer {from_layer}) uses `{to}` (layer {to_layer}): arrows point down; \
             what two blocks need moves to a lower layer"
        )
    })
}

fn number(layer: &str) -> u8 {
    layer.parse().unwrap_or(u8::MAX)
}

#[cfg(test)]
mod tests {
    use super::{Edge, judge, table};

    #[test]
    fn arrows_point_down() {
        let table = table(
            "| layer | crate | what |\n|---|---|---|\n| 0 | `kernel` | words |\n| 2 | `engine-x` | e |\n\
             | 2 | `engine-y` | e |\n\
             | 3 | `state` | s |\n| 3 | `events` | e |\n| 5 | `outrigger` | b |\n| dev | `sim` | w |\n",
        );
        assert_eq!(table.len(), 7);

        let verdict = |from: &str, to: &str, development: bool| {
            let edge = Edge { from: from.to_owned(), to: to.to_owned(), development };
            judge(&edge, &table).is_none()
        };
        assert!(verdict("state", "kernel", false));
        assert!(!verdict("kernel", "state", false));
        assert!(!verdict("state", "events", false));
        assert!(!verdict("state", "engine-x", false));
        assert!(!verdict("state", "engine-x", true));
        assert!(verdict("engine-y", "engine-x", true));
        assert!(!verdict("engine-y", "engine-x", false));
        assert!(verdict("outrigger", "engine-x", false));
        assert!(verdict("state", "sim", true));
        assert!(!verdict("state", "sim", false));
        assert!(verdict("tests", "state", false));
        assert!(!verdict("state", "tests", false));
    }
}
