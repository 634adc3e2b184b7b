//! Queries over the JSON values of a store: a filter, an order and a page. They are evaluated here and not by the store, so
//! every store that can list its keys gives the same result.

mod constraints;
mod document;
mod error;
mod field;
#[cfg(test)]
mod tests;
mod value;

pub(crate) use field::indexed_value;
pub(crate) use value::{Comparable, Decimal};

use crate::store_query::StoreQuery;
use error::QueryError;
use outrigger_resources::json::{Json, without_bom};
use outrigger_server::http::json::{check_unknown_field, why_unread};
use std::{
    cmp::Ordering,
    collections::{BTreeMap, BTreeSet},
};

const QUERY_BYTES_MAX: usize = 1 << 20;
const CONDITIONS_MAX: usize = 200;
const SORT_KEYS_MAX: usize = 16;

/// A parsed query.
#[derive(Debug, Default)]
pub(crate) struct Query {
    filter: Option<Filter>,
    /// The operator and the operand of the filter, for a store that evaluates it itself.
    written_filter: Option<(String, Json)>,
    sort: Vec<SortKey>,
    /// `None` for all results.
    pub(crate) limit: Option<usize>,
    pub(crate) token: String,
}

#[derive(Debug)]
enum Filter {
    /// The value is one of these, or with `false` none of them.
    Among(Path, BTreeSet<Comparable>, bool),
    /// The value has the type of this one, and compares to it in one of these ways.
    Compares(Path, Comparable, &'static [Ordering]),
    All(Vec<Self>),
    Any(Vec<Self>),
}

/// The names of members and the indexes of items that lead to a value.
#[derive(Debug)]
struct Path(Vec<String>);

impl Query {
    pub(crate) fn parse(text: &[u8]) -> Result<Self, QueryError> {
        if text.len() > QUERY_BYTES_MAX {
            return Err(QueryError::TooLarge);
        }

        let json = serde_json::from_slice(without_bom(text))
            .map_err(|error| QueryError::Json(why_unread(text, &error)))?;
        let [filter, sort, page] = fields(json, "a query", ["filter", "sort", "page"])?;
        let [limit, token] = fields(page, "page", ["limit", "token"])?;
        let written_filter = only_member(filter.clone());
        let filter = match filter {
            Json::Object(members) if members.is_empty() => None,
            given if given.is_null() => None,
            given => Some(Filter::parse(given, &mut 0)?),
        };
        let sort = match sort {
            Json::Array(keys) if keys.len() <= SORT_KEYS_MAX => keys,
            given if given.is_null() => Vec::new(),
            _ => return Err(QueryError::Sort),
        };
        let limit = if limit.is_null() { Ok(0) } else { limit.to_string().parse() };
        let limit = limit.map_err(|_| QueryError::Limit)?;
        Ok(Self {
            filter,
            written_filter,
            sort: sort.into_iter().map(sort_key).collect::<Result<_, _>>()?,
            limit: (limit > 0).then_some(limit),
            token: if token.is_null() { String::new() } else { token.into_text() },
        })
    }

    /// The query in the form that a store gets, with the `metadata` of its request.
    pub(crate) fn for_store(self, metadata: BTreeMap<String, String>) -> StoreQuery {
        let sort = self.sort_fields();
        StoreQuery {
            filter: self.written_filter.map(|(operator, operand)| (operator, operand.to_string())),
            sort,
            limit: self.limit,
            token: self.token,
            metadata,
        }
    }

    pub(crate) fn is_sorted(&self) -> bool {
        !self.sort.is_empty()
    }

    /// What a value is sorted by; `None` if it does not match.
    pub(crate) fn rank(&self, value: &[u8]) -> Option<Vec<Comparable>> {
        if self.filter.is_none() && !self.is_sorted() {
            return Some(Vec::new());
        }
        let document = document::read(without_bom(value));
        let matches = self.filter.as_ref().is_none_or(|filter| filter.holds(&document));
        matches.then(|| self.sort.iter().map(|key| key.path.value(&document)).collect())
    }

    /// The order of two ranks.
    pub(crate) fn compare(&self, one: &[Comparable], other: &[Comparable]) -> Ordering {
        let mut orders = one.iter().zip(other).zip(&self.sort).map(
            |((one, other), SortKey { is_descending, .. })| {
                if *is_descending { other.cmp(one) } else { one.cmp(other) }
            },
        );
        orders.find(|order| order.is_ne()).unwrap_or(Ordering::Equal)
    }
}

/// The members of an object by their `names` in any case; null for those that it lacks.
fn fields<const N: usize>(
    given: Json,
    what: &'static str,
    names: [&str; N],
) -> Result<[Json; N], QueryError> {
    let members = match given {
        Json::Object(members) => members,
        given if given.is_null() => BTreeMap::new(),
        _ => return Err(QueryError::NotAnObject { what, fields: names.join(", ") }),
    };
    let mut found = [Json::NULL; N];
    for (name, value) in members {
        match names.iter().position(|known| known.eq_ignore_ascii_case(&name)) {
            Some(at) => found[at] = value,
            None => check_unknown_field(&name, &names, &[&[]])?,
        }
    }
    Ok(found)
}

#[derive(Debug)]
struct SortKey {
    path: Path,
    is_descending: bool,
}

fn sort_key(item: Json) -> Result<SortKey, QueryError> {
    let [key, order] = fields(item, "an item of sort", ["key", "order"])?;
    let Json::Plain(serde_json::Value::String(key)) = key else {
        return Err(QueryError::SortWithoutKey);
    };
    let is_descending = match &*order.into_text().to_ascii_uppercase() {
        "NULL" | "" | "ASC" => false,
        "DESC" => true,
        other => return Err(QueryError::Order(other.to_owned())),
    };
    Ok(SortKey { path: Path::parse(&key)?, is_descending })
}

/// The name and the value of the only member of an object.
fn only_member(given: Json) -> Option<(String, Json)> {
    match given {
        Json::Object(mut members) if members.len() == 1 => members.pop_first(),
        _ => None,
    }
}

impl Filter {
    fn parse(given: Json, count: &mut usize) -> Result<Self, QueryError> {
        use Ordering::{Equal, Greater, Less};
        *count += 1;
        if *count > CONDITIONS_MAX {
            return Err(QueryError::TooManyConditions);
        }

        let (operator, operand) = only_member(given).ok_or(QueryError::NotOneOperator)?;
        let takes = |takes| QueryError::Operand { operator: operator.clone(), takes };
        let orders: &[Ordering] = match &*operator {
            "AND" | "OR" => {
                let parts = match operand {
                    Json::Array(parts) if !parts.is_empty() => parts.into_iter(),
                    _ => return Err(takes("a list of filters, with at least one")),
                };
                let parts = parts.map(|part| Self::parse(part, count)).collect::<Result<_, _>>()?;
                return Ok(if operator == "AND" { Self::All(parts) } else { Self::Any(parts) });
            }
            "EQ" | "NEQ" | "IN" => &[],
            "GT" => &[Greater],
            "GTE" => &[Greater, Equal],
            "LT" => &[Less],
            "LTE" => &[Less, Equal],
            other => return Err(QueryError::UnknownOperator(other.to_owned())),
        };

        let (path, value) = only_member(operand)
            .ok_or_else(|| takes("one path with its value; join several with AND"))?;
        let path = Path::parse(&path)?;
        match (&*operator, Comparable::of(&value)) {
            ("EQ" | "NEQ", value) => Ok(Self::Among(path, [value].into(), operator == "EQ")),
            ("IN", Comparable::List(values)) => {
                Ok(Self::Among(path, values.into_iter().collect(), true))
            }
            ("IN", _) => Err(takes("a list of values")),
            (_, value @ (Comparable::Number(_) | Comparable::Text(_))) => {
                Ok(Self::Compares(path, value, orders))
            }
            _ => Err(takes("a number or a text")),
        }
    }

    fn holds(&self, document: &Json) -> bool {
        match self {
            Self::Among(path, values, wanted) => values.contains(&path.value(document)) == *wanted,
            Self::Compares(path, bound, orders) => {
                let value = path.value(document);
                std::mem::discriminant(&value) == std::mem::discriminant(bound)
                    && orders.contains(&value.cmp(bound))
            }
            Self::All(parts) => parts.iter().all(|part| part.holds(document)),
            Self::Any(parts) => parts.iter().any(|part| part.holds(document)),
        }
    }
}

impl Path {
    fn parse(text: &str) -> Result<Self, QueryError> {
        if text.split('.').any(str::is_empty) {
            return Err(QueryError::Path(text.to_owned()));
        }
        Ok(Self::split(text))
    }

    fn split(text: &str) -> Self {
        Self(text.split('.').map(str::to_owned).collect())
    }

    /// Null if there is none.
    fn value(&self, document: &Json) -> Comparable {
        let found = self.0.iter().try_fold(document, |outer, step| match outer {
            Json::Object(members) => members.get(step),
            Json::Array(items) => items.get(step.parse::<usize>().ok()?),
            _ => None,
        });
        found.map_or(Comparable::Null, Comparable::of)
    }
}
