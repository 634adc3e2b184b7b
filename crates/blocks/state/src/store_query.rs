//! [`StoreQuery`]: a query in the form that a store with queries of its own gets.

use std::collections::BTreeMap;

/// A query that an external store evaluates itself.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
#[non_exhaustive]
pub struct StoreQuery {
    /// The outermost operator of the filter, with its operand as JSON.
    pub filter: Option<(String, String)>,
    /// Each path, and whether it is sorted in descending order.
    pub sort: Vec<(String, bool)>,
    /// `None` for all results.
    pub limit: Option<usize>,
    /// The store's token from the page before; empty for the first page.
    pub token: String,
    /// The metadata of the request.
    pub metadata: BTreeMap<String, String>,
}
