//! Compares schemas as a graph of pairs, each a writer's and a reader's.
//!
//! Each pair is looked at once, so shared and recursive schemas cost neither time nor stack. All pairs count as fitting until a
//! fault spreads to them. The containment check of `jsonschema` does not serve here: it names no places, and it cannot assume
//! that a writer sends only the members that it names.

use super::{
    Verdict,
    alternatives::{self, Alternative, KINDS},
    keywords::{self, Fit},
};
use crate::{
    document::Parameter,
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

/// How a value travels.
#[derive(Clone, Copy, PartialEq, Eq, Hash)]
pub(super) struct Way {
    pub(super) is_request: bool,
    pub(super) old_writes: bool,
    /// Whether it is sent as text, in which a number is also a string.
    pub(super) is_text: bool,
}

impl Way {
    /// Turns old and new into writer and reader, and back.
    pub(super) fn order<T>(self, [one, other]: [T; 2]) -> [T; 2] {
        if self.old_writes { [one, other] } else { [other, one] }
    }

    /// Chooses the words for a reader that takes less than before, or for a writer that sends more.
    pub(super) fn say<T>(self, takes_less: T, sends_more: T) -> T {
        if self.old_writes { takes_less } else { sends_more }
    }
}

/// The schemas that all apply for the writer, and those for the reader.
pub(super) type Pair<'a> = [Vec<&'a Value>; 2];

/// A way in which the reader might take one alternative of the writer.
#[derive(Default)]
struct Candidate {
    faults: Vec<(Verdict, String, String)>,
    inner: Vec<(String, usize)>,
}

pub(super) struct Graph<'a> {
    schemas: &'a Schemas,
    known: HashMap<([Vec<*const Value>; 2], Way), usize>,
    queue: VecDeque<(Pair<'a>, Way)>,
    /// For each pair, the candidates for each alternative of the writer. One of them has to fit.
    nodes: Vec<Vec<Vec<Candidate>>>,
    verdicts: Vec<Option<Verdict>>,
    work: usize,
}

impl<'a> Graph<'a> {
    pub(super) fn new(schemas: &'a Schemas) -> Self {
        let (known, queue, nodes, verdicts) = Default::default();
        Self { schemas, known, queue, nodes, verdicts, work: 0 }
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
        let takes_one = list.all("minItems").iter().all(|it| it.as_u64() < Some(2));
        let is_list = list.allows("array") && !list.allows("string") && takes_one;
        let pair = [vec![&self.schemas.all[written.schema?]], list.all("items")];
        (is_list && read.style == "form" && self.spelling(written).is_none())
            .then(|| self.node(pair, way))
    }

    /// How a parameter is written, unless it is a single value in a style that adds nothing to one.
    pub(super) fn spelling<'p>(&self, parameter: &'p Parameter) -> Option<(&'p str, bool)> {
        let parts = self.schemas.parts(&self.schemas.all[parameter.schema?]);
        let has_pieces =
            parts.iter().flat_map(|it| list(&it["type"])).any(|it| it == "array" || it == "object");
        let is_plain =
            !has_pieces && matches!(parameter.style.as_str(), "form" | "simple" | "deepObject");
        (!is_plain).then_some((&parameter.style, parameter.explodes && has_pieces))
    }

    fn node(&mut self, mut pair: Pair<'a>, way: Way) -> usize {
        for side in &mut pair {
            side.sort_by_key(|it| ptr::from_ref(*it));
            side.dedup_by_key(|it| ptr::from_ref(*it));
        }
        let key = pair.each_ref().map(|side| side.iter().map(|it| ptr::from_ref(*it)).collect());
        let next = self.known.len();
        *self.known.entry((key, way)).or_insert_with(|| {
            self.queue.push_back((pair, way));
            next
        })
    }

    pub(super) fn solve(&mut self) -> Result<(), String> {
        while let Some((pair, way)) = self.queue.pop_front() {
            let node = self.compare(&pair, way);
            self.nodes.push(node);
            if self.work + 5 * self.known.len() > WORK_MAX {
                return Err("the schemas of the documents are too many to compare".into());
            }
        }
        let mut users = vec![Vec::new(); self.nodes.len()];
        for (outer, node) in self.nodes.iter().enumerate() {
            node.iter().flatten().flat_map(|it| &it.inner).for_each(|it| users[it.1].push(outer));
        }
        self.verdicts = vec![None; self.nodes.len()];
        let mut todo: Vec<_> = (0..self.nodes.len()).collect();
        while let Some(node) = todo.pop() {
            let verdict = self.chosen(node).filter_map(|it| self.verdict(it)).max();
            if verdict > self.verdicts[node] {
                self.verdicts[node] = verdict;
                todo.extend(&users[node]);
            }
        }
        Ok(())
    }

    fn verdict(&self, candidate: &Candidate) -> Option<Verdict> {
        let inner = candidate.inner.iter().filter_map(|it| self.verdicts[it.1]);
        candidate.faults.iter().map(|it| it.0).chain(inner).max()
    }

    fn chosen(&self, node: usize) -> impl Iterator<Item = &Candidate> {
        self.nodes[node].iter().filter_map(|all| all.iter().min_by_key(|it| self.verdict(it)))
    }

    /// The faults below `root` with their places, the worst and nearest first.
    pub(super) fn faults(&self, root: usize) -> Vec<(Verdict, String, String)> {
        let mut found = Vec::new();
        let mut seen = HashSet::from([root]);
        let mut queue = VecDeque::from([(String::new(), root)]);
        while let Some((place, node)) = queue.pop_front() {
            for candidate in self.chosen(node) {
                found.extend(
                    candidate
                        .faults
                        .iter()
                        .map(|it| (it.0, format!("{place}{}", it.1), it.2.clone())),
                );
                let inner = candidate
                    .inner
                    .iter()
                    .filter(|it| self.verdicts[it.1].is_some() && seen.insert(it.1));
                queue
                    .extend(inner.map(|(step, node)| {
                        (crate::bounded(format_args!("{place}{step}")), *node)
                    }));
            }
            found.sort_by_key(|it| Reverse(it.0));
            found.truncate(FAULTS_MAX);
            if found.get(FAULTS_MAX - 1).is_some_and(|it| Some(it.0) == self.verdicts[root]) {
                break;
            }
        }
        found
    }

    fn compare(&mut self, pair: &Pair<'a>, way: Way) -> Vec<Vec<Candidate>> {
        let fault = |verdict, message| {
            vec![Candidate { faults: vec![(verdict, String::new(), message)], inner: Vec::new() }]
        };
        if pair[1].is_empty() {
            return Vec::new();
        }
        let [Some(writers), Some(readers)] =
            pair.each_ref().map(|it| alternatives::of(self.schemas, it))
        else {
            let is_same = keywords::is_same(self.schemas, &pair[0], &pair[1]);
            let message = "it changed, and has too many alternatives to compare".to_owned();
            return Vec::from_iter((!is_same).then(|| fault(Verdict::Undecided, message)));
        };
        self.work += writers.len() * readers.len();
        let mut needs = Vec::new();
        let mut lost = Vec::new();
        for kind in KINDS {
            let is_spelled = way.is_text && !matches!(kind, "object" | "array" | "null");
            let writers: Vec<_> = writers.iter().filter(|it| it.allows(kind)).collect();
            let readers: Vec<_> = readers
                .iter()
                .filter(|it| it.allows(kind) || (is_spelled && it.allows("string")))
                .collect();
            if readers.is_empty() {
                lost.extend(writers.first().map(|_| kind));
                continue;
            }
            for (writer, partner) in writers.iter().zip(partners(&writers, &readers, kind)) {
                // Nearly any object fits one whose members are all optional, but a client would lose what it does not name.
                let names_all = |it: &Alternative<'_>| {
                    kind != "object"
                        || writer.members.keys().all(|name| it.members.contains_key(name))
                };
                // With a discriminator, the name of a subtype is on the wire, so no other can stand in for it.
                let is_named = kind == "object"
                    && writer.all("discriminator").len().min(readers[0].all("discriminator").len())
                        > 0;
                let others = (0..readers.len())
                    .filter(|_| !is_named)
                    .filter(|it| Some(*it) != partner && names_all(readers[*it]));
                let mut candidates = Vec::new();
                if partner.is_none() && kind == "object" {
                    let message = way.say("an alternative was removed", "it has a new alternative");
                    candidates = fault(Verdict::Breaking, message.to_owned());
                }
                for index in partner.into_iter().chain(others) {
                    let Fit { faults, inner, .. } =
                        Fit::of(self.schemas, [writer, readers[index]], &readers, kind, way);
                    if candidates.is_empty() || faults.iter().all(|it| it.0 != Verdict::Breaking) {
                        let inner =
                            inner.into_iter().map(|(step, pair)| (step, self.node(pair, way)));
                        candidates.push(Candidate { faults, inner: inner.collect() });
                    }
                }
                if !candidates.iter().any(|it| it.faults.is_empty() && it.inner.is_empty()) {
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
