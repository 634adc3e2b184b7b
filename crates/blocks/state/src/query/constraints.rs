//! What a query requires of single fields, from which the part of an index follows that has all its results.

use super::{Comparable, Filter, Path, Query, SortKey};
use std::{cmp::Ordering, collections::BTreeSet};

impl Query {
    /// The values of which every result has one in `field`, if the filter lists them.
    pub(crate) fn values_of(&self, field: &str) -> Option<BTreeSet<&Comparable>> {
        self.filter.as_ref()?.values_of(field)
    }

    /// The values to which `field` of every result compares in one of the given ways.
    pub(crate) fn bounds_of(&self, field: &str) -> Vec<(Comparable, &'static [Ordering])> {
        let mut bounds = Vec::new();
        let mut required = Vec::from_iter(&self.filter);
        while let Some(filter) = required.pop() {
            match filter {
                Filter::All(parts) => required.extend(parts),
                Filter::Compares(path, bound, orders) if path.is(field) => {
                    bounds.push((bound.clone(), *orders))
                }
                _ => {}
            }
        }
        bounds
    }

    /// The fields that it is sorted by, and for each whether in descending order.
    pub(crate) fn sort_fields(&self) -> Vec<(String, bool)> {
        self.sort.iter().map(|key| (key.path.0.join("."), key.is_descending)).collect()
    }

    /// Sorts it by these `fields` instead, in ascending order.
    pub(crate) fn sort_by<'f>(&mut self, fields: impl IntoIterator<Item = &'f str>) {
        let ascending = |field: &str| SortKey { path: Path::split(field), is_descending: false };
        self.sort = fields.into_iter().map(ascending).collect();
    }
}

impl Filter {
    fn values_of(&self, field: &str) -> Option<BTreeSet<&Comparable>> {
        match self {
            Self::Among(path, values, true) if path.is(field) => Some(values.iter().collect()),
            Self::Among(..) | Self::Compares(..) => None,
            Self::All(parts) => {
                parts.iter().filter_map(|part| part.values_of(field)).min_by_key(BTreeSet::len)
            }
            Self::Any(parts) => {
                let mut values = BTreeSet::new();
                for part in parts {
                    values.extend(part.values_of(field)?);
                }
                Some(values)
            }
        }
    }
}

impl Path {
    fn is(&self, field: &str) -> bool {
        self.0.iter().map(String::as_str).eq(field.split('.'))
    }
}
