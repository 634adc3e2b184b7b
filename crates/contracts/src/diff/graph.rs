//! Compares schemas as a graph of pairs, each a writer's and a reader's.
//!
//! Each pair is looked at once, so shared and recursive schemas cost neither time nor stack. All pairs count as fitting until a
//! fault spreads to them. The containment check of `jsonschema` does not serve here: it names no places, and it cannot assume
//! that a writer sends only the members that it names.

use super::{
    Verdict,
    alternatives::{self, Alternative, KINDS},
    keywords::{self, Fit},
    pair::{Fault, Pair, Way},
};
use crate::{
    document::Parameter,
    error::Cause,
    schemas::{Id, Schemas, list},
};
use serde_json::Value;
use std::{
    cmp::Reverse,
    collections::{HashMap, HashSet, VecDeque},
    ptr,
};

/// The most pairs, together with the comparisons of alternatives in them.
const WORK_MAX: usize = 10_000_000;
/// The most faults that are reported for one parameter or body.
const FAULTS_MAX: usize = 20;

/// How a parameter is written.
#[derive(PartialEq, Eq)]
pub(super) struct Spelling<'a> {
    style: &'a str,
    explodes: bool,
}

/// A way in which the reader might take one alternative of the writer.
#[derive(Default)]
struct Candidate {
    faults: Vec<Fault>,
    inner: Vec<(String, usize)>,
}

pub(super) struct Graph<'a> {
    schemas: &'a Schemas,
    indexes: HashMap<([Vec<*const Value>; 2], Way), usize>,
    queue: VecDeque<(Pair<'a>, Way)>,
    /// For each pair, the candidates for each alternative of the writer. One of them has to fit.
    nodes: Vec<Vec<Vec<Candidate>>>,
    verdicts: Vec<Option<Verdict>>,
    work: usize,
}

impl<'a> Graph<'a> {
    pub(super) fn new(schemas: &'a Schemas) -> Self {
        let (indexes, queue, nodes, verdicts) = Default::default();
        Self { schemas, indexes, queue, nodes, verdicts, work: 0 }
    }

    pub(super) fn root(&mut self, ids: [Option<Id>; 2], way: Way) -> usize {
        self.node(ids.map(|id| id.iter().map(|id| &self.schemas.all[*id]).collect()), way)
    }

    /// The pair of a single value and the items of a list, if the reader has become one: a list of one is written as its item.
    pub(super) fn item_root(
        &mut self,
        [written, read]: [&Parameter; 2],
        way: Way,
    ) -> Option<usize> {
        let parts = alternatives::of(self.schemas, &[&self.schemas.all[read.schema?]])?;
        let [list] = &parts[..] else { return None };
        let takes_one = list.all("minItems").iter().all(|minimum| minimum.as_u64() < Some(2));
        let is_list = list.allows("array") && !list.allows("string") && takes_one;
        let pair = [vec![&self.schemas.all[written.schema?]], list.all("items")];
        (is_list && read.style == "form" && self.spelling(written).is_none())
            .then(|| self.node(pair, way))
    }

    /// How a parameter is written, unless it is a single value in a style that adds nothing to one.
    pub(super) fn spelling<'p>(&self, parameter: &'p Parameter) -> Option<Spelling<'p>> {
        let parts = self.schemas.parts(&self.schemas.all[parameter.schema?]);
        let has_pieces = parts
            .iter()
            .flat_map(|part| list(&part["type"]))
            .any(|kind| kind == "array" || kind == "object");
        let is_plain =
            !has_pieces && matches!(parameter.style.as_str(), "form" | "simple" | "deepObject");
        (!is_plain).then_some(Spelling {
            style: &parameter.style,
            explodes: parameter.explodes && has_pieces,
        })
    }

    fn node(&mut self, mut pair: Pair<'a>, way: Way) -> usize {
        for side in &mut pair {
            side.sort_by_key(|schema| ptr::from_ref(*schema));
            side.dedup_by_key(|schema| ptr::from_ref(*schema));
        }
        let key =
            pair.each_ref().map(|side| side.iter().map(|schema| ptr::from_ref(*schema)).collect());
        let next = self.indexes.len();
        *self.indexes.entry((key, way)).or_insert_with(|| {
            self.queue.push_back((pair, way));
            next
        })
    }

    pub(super) fn solve(&mut self) -> Result<(), Cause> {
        while let Some((pair, way)) = self.queue.pop_front() {
            let node = self.compare(&pair, way);
            self.nodes.push(node);
            if self.work + 5 * self.indexes.len() > WORK_MAX {
                return Err(Cause::TooManyToCompare);
            }
        }

        let mut users = vec![Vec::new(); self.nodes.len()];
        for (outer, node) in self.nodes.iter().enumerate() {
            for (_, inner) in node.iter().flatten().flat_map(|candidate| &candidate.inner) {
                users[*inner].push(outer);
            }
        }
        self.verdicts = vec![None; self.nodes.len()];

        let mut todo: Vec<_> = (0..self.nodes.len()).collect();
        while let Some(node) = todo.pop() {
            let verdict = self.chosen(node).filter_map(|candidate| self.verdict(candidate)).max();
            if verdict > self.verdicts[node] {
                self.verdicts[node] = verdict;
                todo.extend(&users[node]);
            }
        }
        Ok(())
    }

    fn verdict(&self, candidate: &Candidate) -> Option<Verdict> {
        let inner = candidate.inner.iter().filter_map(|(_, node)| self.verdicts[*node]);
        candidate.faults.iter().map(|fault| fault.verdict).chain(inner).max()
    }

    fn chosen(&self, node: usize) -> impl Iterator<Item = &Candidate> {
        self.nodes[node]
            .iter()
            .filter_map(|all| all.iter().min_by_key(|candidate| self.verdict(candidate)))
    }

    /// The faults below `root` with their places, the worst and nearest first.
    pub(super) fn faults(&self, root: usize) -> Vec<Fault> {
        let mut faults = Vec::new();
        let mut seen = HashSet::from([root]);
        let mut queue = VecDeque::from([(String::new(), root)]);
        while let Some((place, node)) = queue.pop_front() {
            for candidate in self.chosen(node) {
                for fault in &candidate.faults {
                    faults.push(Fault {
                        verdict: fault.verdict,
                        place: format!("{place}{}", fault.place),
                        message: fault.message.clone(),
                    });
                }
                for (step, inner) in &candidate.inner {
                    if self.verdicts[*inner].is_some() && seen.insert(*inner) {
                        queue.push_back((crate::bounded(format_args!("{place}{step}")), *inner));
                    }
                }
            }

            faults.sort_by_key(|fault| Reverse(fault.verdict));
            faults.truncate(FAULTS_MAX);
            if faults
                .get(FAULTS_MAX - 1)
                .is_some_and(|fault| Some(fault.verdict) == self.verdicts[root])
            {
                break;
            }
        }
        faults
    }

    fn compare(&mut self, pair: &Pair<'a>, way: Way) -> Vec<Vec<Candidate>> {
        let fault = |verdict, message| {
            vec![Candidate {
                faults: vec![Fault { verdict, place: String::new(), message }],
                inner: Vec::new(),
            }]
        };
        if pair[1].is_empty() {
            return Vec::new();
        }
        let [Some(writers), Some(readers)] =
            pair.each_ref().map(|side| alternatives::of(self.schemas, side))
        else {
            if keywords::is_same(self.schemas, &pair[0], &pair[1]) {
                return Vec::new();
            }
            let message = "it changed, and has too many alternatives to compare".to_owned();
            return vec![fault(Verdict::Undecided, message)];
        };
        self.work += writers.len() * readers.len();

        let mut needs = Vec::new();
        let mut lost = Vec::new();
        for kind in KINDS {
            let is_spelled = way.is_text && !matches!(kind, "object" | "array" | "null");
            let writers: Vec<_> = writers.iter().filter(|writer| writer.allows(kind)).collect();
            let readers: Vec<_> = readers
                .iter()
                .filter(|reader| reader.allows(kind) || (is_spelled && reader.allows("string")))
                .collect();
            if readers.is_empty() {
                if !writers.is_empty() {
                    lost.push(kind);
                }
                continue;
            }

            for (writer, partner) in writers.iter().zip(partners(&writers, &readers, kind)) {
                // Nearly any object fits one whose members are all optional, but a client would lose what it does not name.
                let names_all = |reader: &Alternative<'_>| {
                    kind != "object"
                        || writer.members.keys().all(|name| reader.members.contains_key(name))
                };

                // With a discriminator, the name of a subtype is on the wire, so no other can stand in for it.
                let is_named = kind == "object"
                    && !writer.all("discriminator").is_empty()
                    && !readers[0].all("discriminator").is_empty();
                let others = if is_named { 0..0 } else { 0..readers.len() };
                let others =
                    others.filter(|index| Some(*index) != partner && names_all(readers[*index]));
                let mut candidates = Vec::new();
                if partner.is_none() && kind == "object" {
                    let message = way.say("an alternative was removed", "it has a new alternative");
                    candidates = fault(Verdict::Breaking, message.to_owned());
                }

                for index in partner.into_iter().chain(others) {
                    let Fit { faults, inner, .. } =
                        Fit::of(self.schemas, [writer, readers[index]], &readers, kind, way);
                    if candidates.is_empty()
                        || faults.iter().all(|fault| fault.verdict != Verdict::Breaking)
                    {
                        let inner =
                            inner.into_iter().map(|(step, pair)| (step, self.node(pair, way)));
                        candidates.push(Candidate { faults, inner: inner.collect() });
                    }
                }

                if !candidates
                    .iter()
                    .any(|candidate| candidate.faults.is_empty() && candidate.inner.is_empty())
                {
                    needs.push(candidates);
                }
            }
        }

        if !lost.is_empty() {
            let message =
                format!("it can {} be {}", way.say("no longer", "now"), lost.join(" or "));
            needs.push(fault(Verdict::Breaking, message));
        }
        needs
    }
}

/// For each of `writers`, the one of `readers` that is its other version. The most alike are paired first.
fn partners(
    writers: &[&Alternative<'_>],
    readers: &[&Alternative<'_>],
    kind: &str,
) -> Vec<Option<usize>> {
    if (writers.len(), readers.len()) == (1, 1) {
        return vec![Some(0)];
    }
    let mut all: Vec<_> = (0..writers.len())
        .flat_map(|one| (0..readers.len()).map(move |other| (one, other)))
        .collect();
    if kind == "object" {
        all.sort_by_cached_key(|(one, other)| Reverse(writers[*one].likeness(readers[*other])));
    }

    let mut partners = vec![None; writers.len()];
    let mut taken = HashSet::new();
    for (one, other) in all {
        if partners[one].is_none() && taken.insert(other) {
            partners[one] = Some(other);
        }
    }
    partners
}
