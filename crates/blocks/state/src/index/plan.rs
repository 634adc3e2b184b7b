//! [`Plan`]: what one index does for one query.
//!
//! The filter *pins* the first fields of the index to values that it lists, and may bound the next field. Each combination of pinned
//! values is one range of the index. Within a range, the remaining fields may give some or all of the query's order.

use crate::{
    indexed::Index,
    query::{Comparable, Query},
};
use std::cmp::{Ordering, Reverse};

/// The most ranges of a plan. Each takes a request to the store.
const RANGES_MAX: usize = 100;

#[derive(Debug)]
pub(crate) struct Plan<'a> {
    pub(crate) index: &'a Index,
    /// The pinned values of each range.
    pub(crate) ranges: Vec<Vec<Comparable>>,
    /// How the first field that is not pinned must compare to these values.
    pub(super) bounds: Vec<(Comparable, &'static [Ordering])>,
    /// The first sort keys, as far as a range is in their order.
    pub(super) sort: Vec<SortedBy>,
    pub(super) is_backward: bool,
    /// Whether the entries of a range are in the whole order of the query, so that those with one term are ordered by key alone.
    pub(super) has_whole_order: bool,
    pinned_fields: usize,
}

/// How a range accounts for a sort key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum SortedBy {
    /// All its entries have the pinned value with this number.
    Pinned { field: usize, is_descending: bool },
    /// It is the next field of the index that is not pinned.
    NextField,
}

impl<'a> Plan<'a> {
    /// The plans of those `indexes` that spare `query` a scan of the store, the most promising first.
    pub(crate) fn all(indexes: &'a [Index], query: &Query) -> Vec<Self> {
        let mut plans: Vec<_> = indexes.iter().map(|index| Self::new(index, query)).collect();
        let ordered_fields = |plan: &Self| {
            let count = plan.sort.iter().filter(|key| **key == SortedBy::NextField).count();
            if query.is_sorted() { count } else { 0 }
        };
        plans.retain(|plan| {
            plan.pinned_fields > 0 || ordered_fields(plan) > 0 || !plan.bounds.is_empty()
        });
        plans.sort_by_key(|plan| {
            let merits = (
                plan.pinned_fields,
                ordered_fields(plan),
                !plan.bounds.is_empty(),
                plan.has_whole_order,
            );
            (Reverse(merits), plan.index.fields().count())
        });
        plans
    }

    /// A query without an order is planned as if it were sorted by the fields of the index.
    fn new(index: &'a Index, query: &Query) -> Self {
        let fields: Vec<_> = index.fields().collect();
        let mut ranges = vec![Vec::new()];
        let mut pinned_fields = 0;
        while let Some(values) = fields.get(pinned_fields).and_then(|field| query.values_of(field))
            && ranges.len() * values.len() <= RANGES_MAX
        {
            let mut longer = Vec::new();
            for range in &ranges {
                for value in &values {
                    longer.push(Vec::from_iter(range.iter().chain([*value]).cloned()));
                }
            }
            ranges = longer;
            pinned_fields += 1;
        }
        let (pinned, free) = fields.split_at(pinned_fields);
        let bounds = free.first().map(|field| query.bounds_of(field)).unwrap_or_default();

        let mut sort_keys = query.sort_fields();
        if sort_keys.is_empty() {
            sort_keys.extend(fields.iter().map(|field| ((*field).to_owned(), false)));
        }
        let mut sort = Vec::new();
        let mut free = free.iter().copied().peekable();
        let mut direction = None;
        for (name, is_descending) in &sort_keys {
            let is_descending = *is_descending;
            if let Some(field) = pinned.iter().position(|field| *field == name.as_str()) {
                sort.push(SortedBy::Pinned { field, is_descending });
            } else if free.peek() == Some(&name.as_str())
                && *direction.get_or_insert(is_descending) == is_descending
            {
                free.next();
                sort.push(SortedBy::NextField);
            } else {
                break;
            }
        }

        let has_whole_order = sort.len() == sort_keys.len() && free.peek().is_none();
        Self {
            index,
            ranges,
            bounds,
            sort,
            is_backward: direction == Some(true),
            has_whole_order,
            pinned_fields,
        }
    }
}
