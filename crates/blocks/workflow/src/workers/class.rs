//! The kinds and classes of work.

/// Work up to this size is bounded by its number alone.
pub(crate) const SMALL_BYTES: usize = 64 << 10;

/// The two kinds of work, as an index.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Kind {
    Turn = 0,
    Activity = 1,
}

/// The work that shares a queue.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Class {
    pub(crate) kind: Kind,
    /// The name of the workflow or activity.
    pub(crate) name: String,
    pub(super) is_large: bool,
}

impl Class {
    pub(crate) fn new(kind: Kind, name: &str, bytes: usize) -> Self {
        Self { kind, name: name.to_owned(), is_large: bytes > SMALL_BYTES }
    }
}
