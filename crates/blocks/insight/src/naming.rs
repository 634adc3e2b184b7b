//! Which edges of an app keep their names, so that their number stays bounded.

use crate::{objective::Objective, tables::Edge};
use outrigger_kernel::StorageName;
use outrigger_server::observation::EdgeKind;
use std::collections::BTreeMap;

/// The most edges of an app that keep their operations.
pub(crate) const OPERATIONS_MAX: usize = 200;
/// The most that keep their targets.
pub(crate) const TARGETS_MAX: usize = 300;
/// Up to this many edges, one with a failure keeps its operation too, so that it can be listed as a problem.
pub(crate) const FAILING_EDGES_MAX: usize = 250;
/// The most edges of an app, with those that keep their names for an SLO.
const WATCHED_EDGES_MAX: usize = 1_000;
/// The name of the operations and targets beyond those limits.
pub(crate) const OTHER: &str = "other";

/// Decides which edges of one app keep their names: the first up to a limit, and beyond it those that an SLO needs.
#[derive(Clone, Copy)]
pub(crate) struct Naming<'a> {
    pub(crate) app: &'a StorageName,
    pub(crate) objectives: &'a [Objective],
}

impl Naming<'_> {
    /// Whether an SLO needs an edge of this name, and an app with so many `edges` has room for it.
    pub(crate) fn keeps(self, edges: usize, kind: EdgeKind, target: &str, operation: &str) -> bool {
        let needs = |objective: &Objective| {
            let named = if operation == OTHER { &objective.target } else { &objective.operation };
            named.is_some() && objective.watches(self.app, kind, target, operation)
        };
        edges < WATCHED_EDGES_MAX && self.objectives.iter().any(needs)
    }

    /// The path that the SLOs of a call name, with the call's method, if they all name the same. With placeholders, it stands
    /// for any number of paths.
    fn template(self, edge: &Edge) -> Option<String> {
        let watches = |objective: &&Objective| {
            objective.watches(self.app, edge.kind(), &edge.target, &edge.operation)
        };
        let mut paths = self.objectives.iter().filter(watches).filter_map(Objective::path);
        let path = paths.next()?;
        let start = edge.operation.find('/')?;
        paths.all(|other| other == path).then(|| format!("{}{path}", &edge.operation[..start]))
    }
}

/// What tells the edges of one app apart.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct EdgeName {
    kind: i32,
    target: String,
    operation: String,
}

impl EdgeName {
    fn of(edge: &Edge) -> Self {
        Self { kind: edge.kind, target: edge.target.clone(), operation: edge.operation.clone() }
    }
}

/// Adds `more` to the edges of one app, within the limits on their number.
pub(crate) fn merge_edges(edges: &mut Vec<Edge>, more: &[Edge], naming: Naming<'_>) {
    let mut places: BTreeMap<_, _> = edges.iter().map(EdgeName::of).zip(0..).collect();
    let mut unnamed = Vec::new();
    for edge in more {
        let mut name = EdgeName::of(edge);
        if edges.len() >= OPERATIONS_MAX && !places.contains_key(&name) {
            name.operation = naming.template(edge).unwrap_or(name.operation);
        }

        let fits = |name: &EdgeName, limit| {
            places.contains_key(name)
                || edges.len() < limit
                || naming.keeps(edges.len(), edge.kind(), &name.target, &name.operation)
        };
        if !fits(&name, if edge.counts.has_trouble() { FAILING_EDGES_MAX } else { OPERATIONS_MAX })
        {
            name.operation = OTHER.to_owned();
            if !fits(&name, TARGETS_MAX) {
                name.target = OTHER.to_owned();
            }
        }

        let is_partial =
            name.operation != OTHER && (edge.is_partial || !fits(&name, OPERATIONS_MAX));
        let place =
            *places.entry(name).or_insert_with_key(|EdgeName { kind, target, operation }| {
                edges.push(Edge {
                    kind: *kind,
                    target: target.clone(),
                    operation: operation.clone(),
                    ..Edge::default()
                });
                edges.len() - 1
            });

        let merged = &mut edges[place];
        // For an SLO that is new, the edge begins again: from here on it has every operation.
        if merged.is_partial && naming.keeps(0, merged.kind(), &merged.target, &merged.operation) {
            unnamed.push(Edge { operation: OTHER.to_owned(), ..merged.clone() });
            merged.counts = Default::default();
            merged.is_partial = false;
        }
        merged.is_partial |= is_partial;
        merged.merge(edge);
    }

    if !unnamed.is_empty() {
        merge_edges(edges, &unnamed, naming);
    }
}
