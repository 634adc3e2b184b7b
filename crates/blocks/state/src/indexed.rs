//! What a store needs to have indexes: it keeps them, and reads a part of one.
//!
//! An index lists every value with one key prefix, in the order of its *term* and then of its key. The term encodes the indexed fields
//! as `index/term.rs` says. A store never evaluates a query.

use crate::{error::GetError, item::Listed};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::StoreFault;
use std::time::Duration;

const INDEXES_MAX: usize = 16;
const FIELDS_MAX: usize = 4;
const NAME_BYTES_MAX: usize = 200;
/// What the names in a path may have besides letters and digits.
const PUNCTUATION: &str = "_-@$:";

/// A store with indexes.
pub trait Indexed: Send + Sync {
    /// Takes the next step towards the indexes that are `declared`: renews the app's claims on them, builds those that are missing, and
    /// drops those that no app claims.
    ///
    /// A claim ends only here, when it is older than [`Declaration::CLAIM_LIFETIME`] and its own app no longer declares the index.
    /// So an index outlasts a deploy with two versions of the file, and any time in which its app does not run.
    ///
    /// # Errors
    /// If the store fails.
    fn keep_indexes<'a>(
        &'a self,
        declared: &'a Declaration,
    ) -> BoxFuture<'a, Result<Upkeep, StoreFault>>;

    /// The present content of `index` for the keys with `prefix`; `None` unless the index is complete.
    ///
    /// # Errors
    /// See [`GetError`].
    fn open_index<'a>(
        &'a self,
        prefix: &'a str,
        index: &'a Index,
    ) -> BoxFuture<'a, Result<Option<Box<dyn IndexView>>, GetError>>;
}

/// An index and its entries at one moment.
///
/// A query reads several parts of an index. If it read them at different moments, it would miss an entry that a write moves to a part
/// that it has read already.
pub trait IndexView: Send {
    /// A page of the index.
    ///
    /// # Errors
    /// See [`GetError`]. The view is of no use afterwards.
    fn scan<'a>(&'a mut self, scan: &'a IndexScan) -> BoxFuture<'a, Result<IndexPage, GetError>>;

    /// Ends the view. Dropping it does so too, but may cost a connection.
    fn close(self: Box<Self>) -> BoxFuture<'static, ()>;
}

/// The fields of one index.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Index(String);

/// Why a list of indexes cannot be read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[non_exhaustive]
pub enum IndexError {
    /// A field is no path.
    #[error(
        "{0:.100?} is no path: write a list such as \"customer.id, status+day\", whose names have letters, digits and {PUNCTUATION}"
    )]
    Path(String),
    /// An index has a field twice, or too many.
    #[error(
        "the index {0:.100} needs at most {FIELDS_MAX} different fields, in at most {NAME_BYTES_MAX} bytes"
    )]
    Fields(String),
    /// There are too many indexes.
    #[error("a store has at most {INDEXES_MAX} indexes")]
    TooMany,
}

impl Index {
    /// The longest term. A longer one is cut.
    pub const TERM_BYTES_MAX: usize = 256;
    /// The term of the entries that a store cannot put into order. It follows all other terms, and every query examines its entries.
    pub const UNORDERED: &'static [u8] = &[0xff];
    /// An entry with a longer physical key is [unordered](Self::UNORDERED), since term and key might not fit into a row together.
    pub const KEY_BYTES_MAX: usize = 1_024;

    /// Reads a list such as `customer.id, status+day`. The result is sorted, and has each index once.
    ///
    /// # Errors
    /// See [`IndexError`].
    pub fn parse_list(text: &str) -> Result<Vec<Self>, IndexError> {
        let items = text.split([',', '\n']).filter(|item| !item.trim().is_empty());
        let mut indexes = items.map(Self::parse).collect::<Result<Vec<_>, _>>()?;
        indexes.sort();
        indexes.dedup();
        if indexes.len() > INDEXES_MAX { Err(IndexError::TooMany) } else { Ok(indexes) }
    }

    fn parse(text: &str) -> Result<Self, IndexError> {
        // PostgreSQL would count a negative number from the end of a list.
        let is_name = |name: &str| {
            !name.is_empty()
                && !name.starts_with('-')
                && name
                    .chars()
                    .all(|letter| letter.is_alphanumeric() || PUNCTUATION.contains(letter))
        };
        let fields: Vec<_> = text.split('+').map(str::trim).collect();
        if let Some(field) = fields.iter().find(|field| !field.split('.').all(is_name)) {
            return Err(IndexError::Path((*field).to_owned()));
        }

        let name = fields.join("+");
        let has_repeat = fields.iter().enumerate().any(|(at, field)| fields[..at].contains(field));
        if has_repeat || fields.len() > FIELDS_MAX || name.len() > NAME_BYTES_MAX {
            return Err(IndexError::Fields(name));
        }
        Ok(Self(name))
    }

    /// The index with this [name](Self::name).
    pub(crate) fn named(name: String) -> Self {
        Self(name)
    }

    /// Its fields, joined by `+`.
    #[must_use]
    pub fn name(&self) -> &str {
        &self.0
    }

    /// The paths of its fields, in their order.
    pub fn fields(&self) -> impl Iterator<Item = &str> {
        self.0.split('+')
    }
}

/// The indexes that the component of one runtime lists.
#[derive(Clone, Debug)]
pub struct Declaration {
    /// The storage name of the app.
    pub app: String,
    /// A random number that tells this runtime from the app's others.
    pub runtime: u64,
    /// What the app's physical keys begin with.
    pub prefix: String,
    /// It may be empty.
    pub indexes: Vec<Index>,
}

impl Declaration {
    /// How often a runtime renews its app's claims.
    pub const CLAIM_RENEWAL: Duration = Duration::from_secs(20);
    /// After this time without a renewal, no runtime of the app is taken to declare the index.
    pub const CLAIM_LIFETIME: Duration = Duration::from_secs(60);
}

/// The result of a step of [`Indexed::keep_indexes`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Upkeep {
    /// One for each declared index, in their order.
    pub statuses: Vec<IndexStatus>,
    /// The time until the next step, which is zero during a build. `None` if nothing is declared, and nothing left to drop.
    pub pause: Option<Duration>,
}

/// Whether queries can use an index.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum IndexStatus {
    /// They can.
    Ready,
    /// It will be ready by itself. The number is that of the entries so far, if the store tells.
    Building(Option<u64>),
    /// It cannot be built now, for this reason.
    Blocked(String),
}

/// A place in an index. With an empty key, it lies before all entries of its term.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct IndexPosition {
    /// The term.
    pub term: Vec<u8>,
    /// A physical key.
    pub key: String,
}

impl IndexPosition {
    /// The place before all entries of `term`.
    #[must_use]
    pub fn before(term: Vec<u8>) -> Self {
        Self { term, key: String::new() }
    }
}

/// A part of an index.
#[derive(Clone, Debug)]
pub struct IndexScan {
    /// The part begins after this place.
    pub after: IndexPosition,
    /// The part ends before this term.
    pub before: Vec<u8>,
    /// Whether it is read from its end.
    pub is_backward: bool,
    /// The most entries of the page.
    pub limit: usize,
}

/// What a scan of an index has found.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct IndexPage {
    /// The entries that have not expired, each with its term, in the order of the scan.
    pub entries: Vec<(Vec<u8>, Listed)>,
    /// How far the scan has come, unless it has reached the end of its part.
    pub last: Option<IndexPosition>,
}

#[cfg(test)]
mod tests {
    use super::Index;

    #[test]
    fn lists_are_read_as_people_type_them() {
        let indexes =
            Index::parse_list(" status + day,customer.id,\nitems.0.caf\u{e9}\nstatus+day, ")
                .unwrap();
        let names: Vec<_> = indexes.iter().map(Index::name).collect();
        assert_eq!(names, ["customer.id", "items.0.caf\u{e9}", "status+day"]);

        let many = Vec::from_iter((0..17).map(|number| format!("f{number}"))).join(",");
        for (text, expected) in [
            ("day DESC", "is no path"),
            ("a..b", "is no path"),
            ("a+", "is no path"),
            ("items.-1", "is no path"),
            (r#"["city"]"#, "write a list such as"),
            ("a+b+a", "different fields"),
            ("a+b+c+d+e", "at most 4"),
            (&many, "at most 16"),
        ] {
            let refusal = Index::parse_list(text).unwrap_err().to_string();
            assert!(refusal.contains(expected), "{text}: {refusal}");
        }
    }
}
