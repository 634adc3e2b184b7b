//! The graph among the children of each module, and its circles.

use super::{
    names::Names,
    outline::{Module, ModuleId},
};
use std::collections::{BTreeMap, BTreeSet};

/// Sibling modules of which each depends on all others, directly or not.
pub(super) struct Circle {
    /// The path of their parent, beginning with the name of the crate's folder.
    pub(super) parent: String,
    pub(super) members: BTreeSet<String>,
    pub(super) edges: Vec<Edge>,
}

/// The dependency of one member of a circle on another.
pub(super) struct Edge {
    pub(super) from: String,
    pub(super) to: String,
    /// The paths that cause it, each with its file and line.
    pub(super) causes: Vec<String>,
}

/// For each module, the siblings that it depends on, with the causes.
type Graph = BTreeMap<ModuleId, BTreeMap<ModuleId, Vec<String>>>;

/// The circles among the modules of a crate.
pub(super) fn circles(modules: &[Module<'_>]) -> Vec<Circle> {
    let graph = graph(modules);
    let reach: BTreeMap<_, _> = graph.keys().map(|&id| (id, reachable(&graph, id))).collect();
    let name = |id: ModuleId| modules[id].name.to_owned();
    let mut circles = Vec::new();
    for (&id, reached) in &reach {
        let leads_back =
            |other: &ModuleId| reach.get(other).is_some_and(|reached| reached.contains(&id));
        let members: BTreeSet<ModuleId> = reached.iter().copied().filter(leads_back).collect();
        // Each member finds the same circle. The first one reports it.
        if members.first() != Some(&id) {
            continue;
        }

        let mut edges = Vec::new();
        for &from in &members {
            for (&to, causes) in graph[&from].iter().filter(|(to, _)| members.contains(to)) {
                edges.push(Edge { from: name(from), to: name(to), causes: causes.clone() });
            }
        }
        let mut ancestors = lineage(modules, id);
        ancestors.pop();
        let parent = Vec::from_iter(ancestors.into_iter().map(name)).join("::");
        circles.push(Circle { parent, members: members.into_iter().map(name).collect(), edges });
    }
    circles
}

fn graph(modules: &[Module<'_>]) -> Graph {
    let names = Names::of(modules);
    let lineages = Vec::from_iter((0..modules.len()).map(|id| lineage(modules, id)));
    let mut graph = Graph::new();
    for (id, module) in modules.iter().enumerate() {
        // Of the places where a module names one thing, only the first is kept. That is usually the import.
        let mut mentions = Vec::from_iter(&module.mentions);
        mentions.sort_by_key(|(_, line)| **line);

        let mut seen = BTreeSet::new();
        for (path, line) in mentions {
            for home in names.homes(id, path) {
                // The dependency is between the two ancestors that are siblings. There are none if one module contains the other.
                let mut pairs = lineages[id].iter().zip(&lineages[home]);
                let Some((&from, &to)) = pairs.find(|(from, to)| from != to) else { continue };
                if seen.insert((home, path.last())) {
                    let cause = format!("{}:{line} {}", module.file.display(), path.join("::"));
                    graph.entry(from).or_default().entry(to).or_default().push(cause);
                }
            }
        }
    }
    graph
}

/// The modules from the root down to `id`.
fn lineage(modules: &[Module<'_>], id: ModuleId) -> Vec<ModuleId> {
    let mut lineage = Vec::from_iter(std::iter::successors(Some(id), |&id| modules[id].parent));
    lineage.reverse();
    lineage
}

/// The modules to which one or more edges lead from `start`.
fn reachable(graph: &Graph, start: ModuleId) -> BTreeSet<ModuleId> {
    let mut reached = BTreeSet::new();
    let mut waiting = vec![start];
    while let Some(from) = waiting.pop() {
        let targets = graph.get(&from).into_iter().flat_map(BTreeMap::keys);
        waiting.extend(targets.filter(|&&to| reached.insert(to)));
    }
    reached
}
