//! Whose a stored row is. Usage, the creation of a namespace and the removal of an app all follow from the answers of the blocks.

use bytes::Bytes;
use outrigger_kernel::AppName;
use outrigger_keyspace::{Corrupt, KeyPart, KeyReader};

/// The number of the table with the records of components. It belongs to no block, and its keys begin with an app's storage name.
pub const COMPONENT_RECORDS: u16 = 0x1502;

/// A row whose key is read part by part.
#[derive(Debug)]
pub struct StoredRow<'a> {
    /// The number of its table.
    pub table: u16,
    /// Its value.
    pub value: &'a Bytes,
    rest: KeyReader<'a>,
}

impl<'a> StoredRow<'a> {
    /// The row with this key and value.
    ///
    /// # Errors
    /// If the key has no table.
    pub fn new(key: &'a [u8], value: &'a Bytes) -> Result<Self, Corrupt> {
        let mut rest = KeyReader::new(key);
        Ok(Self { table: u16::read(&mut rest)?, value, rest })
    }

    /// The next part of the key.
    ///
    /// # Errors
    /// If it is no `T`.
    pub fn part<T: KeyPart>(&mut self) -> Result<T, Corrupt> {
        T::read(&mut self.rest)
    }

    /// The next part of the key, which is a string.
    ///
    /// # Errors
    /// If it is none.
    pub fn text(&mut self) -> Result<String, Corrupt> {
        self.part()
    }
}

/// Whose a [`Dataset`] is, as far as its keys tell.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Owner {
    /// The store's own, or only of use to processes that are running, such as a lease.
    Store,
    /// The app with this storage name.
    App(String),
    /// The apps of this namespace.
    Namespace(String),
    /// The apps with this key prefix, in any namespace. By default the prefix is an app's id.
    KeyPrefix(String),
    /// Any app.
    Anyone,
}

impl Owner {
    /// The namespace in front of `name`, which has the form of an app's storage name.
    #[must_use]
    pub fn namespace_of(name: &str) -> Self {
        Self::Namespace(AppName::from_storage_name(name).namespace().to_owned())
    }
}

/// Rows that only make sense together, such as a topic with its consumer groups.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Dataset {
    /// What it is, such as `topic`.
    pub kind: &'static str,
    /// Its name among those of its kind.
    pub name: String,
    /// Whose it is.
    pub owner: Owner,
}

impl Dataset {
    /// The name of the rows of one of its consumer groups.
    #[must_use]
    pub fn name_of_group(&self, group: &str) -> String {
        format!("group {group} of {self}")
    }
}

impl std::fmt::Display for Dataset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        if self.name.is_empty() {
            f.write_str(self.kind)
        } else {
            write!(f, "{}/{}", self.kind, self.name)
        }
    }
}

/// What restricts the move of a dataset into the range of a namespace.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Mobility {
    /// Nothing.
    #[default]
    Free,
    /// It moves freely, but a restore keeps the present rows, so that what was revoked stays revoked.
    Credentials,
    /// It only annotates other datasets, so both ranges get it.
    Annotation,
    /// It only shows that its app has run, and stays until it ages out.
    Statistics,
    /// It refers to payloads of claim checks, which have one collector. All such datasets move together or not at all.
    WithPayloads,
    /// It depends on the revisions of its rows, which a copy does not keep.
    Fixed,
}

/// What a block says about one of its rows.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Ownership {
    /// The dataset that the row is in.
    pub dataset: Dataset,
    /// The restriction that the row puts on its dataset.
    pub mobility: Mobility,
    /// The consumer group that the row belongs to.
    pub group: Option<String>,
    /// The storage name of an app that the row shows to use the dataset.
    pub user: Option<String>,
}

impl Ownership {
    /// A row of this dataset.
    #[must_use]
    pub fn new(kind: &'static str, name: String, owner: Owner) -> Self {
        Self {
            dataset: Dataset { kind, name, owner },
            mobility: Mobility::Free,
            group: None,
            user: None,
        }
    }

    /// A row of the app with the storage name `app`.
    #[must_use]
    pub fn of_app(kind: &'static str, app: String) -> Self {
        Self::new(kind, app.clone(), Owner::App(app))
    }

    /// A row of the apps that have the key prefix `prefix` in the component `store`.
    #[must_use]
    pub fn of_key_prefix(kind: &'static str, store: String, prefix: &str) -> Self {
        if prefix.is_empty() {
            return Self::new(kind, store, Owner::Anyone);
        }
        Self::new(kind, format!("{store}/{prefix}"), Owner::KeyPrefix(prefix.to_owned()))
    }

    /// A row of [`Owner::Store`].
    #[must_use]
    pub fn of_store() -> Self {
        Self::new("runtime", String::new(), Owner::Store)
    }

    /// The same with `mobility`.
    #[must_use]
    pub fn with(self, mobility: Mobility) -> Self {
        Self { mobility, ..self }
    }
}

/// The answer of [`Storage::ownership`](crate::roles::Storage::ownership).
pub type Owned = Result<Ownership, Corrupt>;
