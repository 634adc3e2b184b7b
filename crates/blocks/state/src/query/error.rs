//! What can be wrong with a query.

use super::{CONDITIONS_MAX, SORT_KEYS_MAX};

/// Why a query cannot be read.
#[derive(Debug, thiserror::Error)]
pub(crate) enum QueryError {
    #[error("it is larger than 1 MiB")]
    TooLarge,
    /// It is not JSON.
    #[error("{0}")]
    Json(String),
    #[error(transparent)]
    UnknownField(#[from] outrigger_server::http::json::UnknownField),
    #[error("{what} is an object with {fields}")]
    NotAnObject { what: &'static str, fields: String },
    #[error("sort is a list of at most {SORT_KEYS_MAX} objects with key and order")]
    Sort,
    #[error("an item of sort needs a key, such as person.id")]
    SortWithoutKey,
    #[error("order is ASC or DESC, not {0:.40}")]
    Order(String),
    #[error("page.limit is a whole number, 0 or more")]
    Limit,
    #[error("a filter has at most {CONDITIONS_MAX} conditions; IN takes many values")]
    TooManyConditions,
    #[error(
        r#"a filter has one operator, as in {{"EQ": {{"state": "CA"}}}}; join several with AND"#
    )]
    NotOneOperator,
    #[error("the operators are EQ, NEQ, GT, GTE, LT, LTE, IN, AND and OR, not {0:.40}")]
    UnknownOperator(String),
    /// An operator has another kind of operand than it `takes`.
    #[error("{operator} takes {takes}")]
    Operand { operator: String, takes: &'static str },
    #[error("{0:.100?} is no path: write names with dots between them")]
    Path(String),
}
