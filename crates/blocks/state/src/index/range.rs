//! [`RangeReader`]: which scans read one range of an index, and when the rest of the range can no longer change a page.
//!
//! Equal values are ordered by key even in a descending query, but a backward scan meets their keys in reverse. So when a backward scan
//! stops inside a term, its entries of that term are dropped, and the term is read forward.

use super::{
    plan::{Plan, SortedBy},
    term::Term,
};
use crate::{
    indexed::{Index, IndexPage, IndexPosition, IndexScan},
    item::Listed,
    query::Comparable,
};
use serde::{Deserialize, Serialize};
use std::cmp::Ordering;

/// The last result of the page before. Clients hold it across upgrades, in their tokens.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct Cursor {
    /// The fields that the results are in the order of, if the query has no order of its own.
    pub(crate) order: Vec<String>,
    /// Its values in the fields that the results are sorted by.
    pub(crate) rank: Vec<Comparable>,
    /// Its key, as the app knows it.
    pub(crate) key: String,
}

#[derive(Debug)]
pub(crate) struct RangeReader<'a> {
    plan: &'a Plan<'a>,
    prefix: &'a str,
    /// What the terms of the range begin with.
    pinned: Term,
    /// What is left of the range lies between these two.
    after: IndexPosition,
    before: Vec<u8>,
    is_backward: bool,
    /// Where a term goes on that is read forward, before the rest of a backward range.
    inside_term: Option<IndexPosition>,
    /// The last term of which entries have been returned.
    reached: Vec<u8>,
}

impl<'a> RangeReader<'a> {
    /// The reader of the range of `plan` with the pinned `values`, from `cursor` on.
    pub(crate) fn new(
        plan: &'a Plan<'a>,
        prefix: &'a str,
        values: &[Comparable],
        cursor: Option<&Cursor>,
    ) -> Self {
        let pinned = values.iter().fold(Term::default(), Term::with);
        let mut reader = Self {
            plan,
            prefix,
            after: IndexPosition::before(pinned.bytes.clone()),
            before: pinned.end(),
            is_backward: plan.is_backward,
            inside_term: None,
            reached: pinned.bytes.clone(),
            pinned,
        };

        if !reader.pinned.is_cut {
            for (bound, orders) in &plan.bounds {
                reader.apply_bound(bound, orders);
            }
        }
        if let Some(cursor) = cursor {
            reader.skip_to(cursor, values);
        }
        reader
    }

    /// The reader of the entries that the index has in no order. It has to read all of them.
    pub(crate) fn unordered(plan: &'a Plan<'a>, prefix: &'a str) -> Self {
        let term = Index::UNORDERED.to_vec();
        Self {
            plan,
            prefix,
            after: IndexPosition::before(term.clone()),
            before: just_after(&term),
            is_backward: false,
            inside_term: None,
            reached: term.clone(),
            pinned: Term { bytes: term, is_cut: true },
        }
    }

    /// The next scan, of at most `limit` entries; `None` at the end of the range.
    pub(crate) fn next_scan(&self, limit: usize) -> Option<IndexScan> {
        let (after, before, is_backward) = match &self.inside_term {
            Some(position) => (position.clone(), just_after(&position.term), false),
            None if self.after.term < self.before => {
                (self.after.clone(), self.before.clone(), self.is_backward)
            }
            None => return None,
        };
        Some(IndexScan { after, before, is_backward, limit })
    }

    /// Takes the `page` of that scan, and returns the entries to examine.
    pub(crate) fn advance(&mut self, page: IndexPage) -> Vec<Listed> {
        let IndexPage { mut entries, last } = page;
        match (self.inside_term.take(), last) {
            (Some(position), last) => {
                self.reached = position.term;
                self.inside_term = last;
            }
            (None, None) => self.before.clear(),
            (None, Some(last)) if self.is_backward => {
                entries.retain(|(term, _)| *term != last.term);
                self.reached.clone_from(&last.term);
                self.before.clone_from(&last.term);
                self.inside_term = Some(IndexPosition::before(last.term));
            }
            (None, Some(last)) => {
                self.reached.clone_from(&last.term);
                self.after = last;
            }
        }
        entries.into_iter().map(|(_, entry)| entry).collect()
    }

    /// Whether all entries that are left come after the returned entry with this `rank`.
    pub(crate) fn has_passed(&self, rank: &[Comparable]) -> bool {
        let ordered =
            self.plan.sort.iter().zip(rank).filter(|(key, _)| **key == SortedBy::NextField);
        let group = ordered.fold(self.pinned.clone(), |term, (_, value)| term.with(value));
        (self.plan.has_whole_order && !group.is_cut) || !self.reached.starts_with(&group.bytes)
    }

    fn apply_bound(&mut self, bound: &Comparable, orders: &[Ordering]) {
        let (type_start, type_end) = self.pinned.type_range(bound);
        self.start_at(IndexPosition::before(type_start));
        self.end_before(type_end);

        let term = self.pinned.clone().with(bound);
        let includes_term = term.is_cut || orders.contains(&Ordering::Equal);
        match (orders.contains(&Ordering::Greater), includes_term) {
            (true, true) => self.start_at(IndexPosition::before(term.bytes)),
            (true, false) => self.start_at(IndexPosition::before(term.end())),
            (false, true) => self.end_before(term.end()),
            (false, false) => self.end_before(term.bytes),
        }
    }

    /// Leaves out what certainly comes before `cursor`. The caller compares the other entries with it.
    fn skip_to(&mut self, cursor: &Cursor, values: &[Comparable]) {
        let mut group = self.pinned.clone();
        let mut is_first_field = true;
        let mut is_in_range = true;
        for (key, value) in self.plan.sort.iter().zip(&cursor.rank) {
            let SortedBy::Pinned { field, is_descending } = *key else {
                group = group.with(value);
                is_first_field = false;
                continue;
            };
            let order = values[field].cmp(value);
            let order = if is_descending { order.reverse() } else { order };
            if order.is_lt() && is_first_field {
                return self.before.clear();
            }
            if order.is_ne() {
                is_in_range = false;
                break;
            }
        }

        if is_in_range && self.plan.has_whole_order && !group.is_cut {
            let position =
                IndexPosition { term: group.bytes, key: format!("{}{}", self.prefix, cursor.key) };
            if self.is_backward {
                self.end_before(position.term.clone());
                self.inside_term = Some(position);
            } else {
                self.start_at(position);
            }
        } else if self.is_backward {
            self.end_before(group.end());
        } else {
            self.start_at(IndexPosition::before(group.bytes));
        }
    }

    fn start_at(&mut self, position: IndexPosition) {
        if position > self.after {
            self.after = position;
        }
    }

    fn end_before(&mut self, term: Vec<u8>) {
        if term < self.before {
            self.before = term;
        }
    }
}

/// The first bytes that are greater than `term`.
fn just_after(term: &[u8]) -> Vec<u8> {
    [term, &[0]].concat()
}
