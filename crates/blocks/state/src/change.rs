//! The changes of a state write (set, delete), with their etag conditions and TTL.
//!
//! | concurrency | etag | the change happens iff |
//! |---|---|---|
//! | last write | none | always |
//! | last write | given | the key is present with that etag |
//! | first write | none | the key is absent |
//! | first write | given | the key is present with that etag |
//!
//! The same table holds for sets and deletes. An empty etag counts as none.

use bytes::Bytes;
use std::{collections::BTreeMap, time::Duration};

/// One change of a request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// Sets a key.
    Set(Set),
    /// Removes a key; removing an absent key succeeds unless a condition says otherwise.
    Delete(Delete),
}

impl Change {
    /// Whether the request asks for strong consistency.
    #[must_use]
    pub fn is_strong(&self) -> bool {
        let (Self::Set(Set { consistency, .. }) | Self::Delete(Delete { consistency, .. })) = self;
        *consistency == Consistency::Strong
    }

    /// The key it changes.
    #[must_use]
    pub fn key(&self) -> &str {
        match self {
            Self::Set(set) => &set.key,
            Self::Delete(delete) => &delete.key,
        }
    }

    /// Its key and etag, to be replaced.
    pub fn key_and_etag(&mut self) -> (&mut String, &mut Option<String>) {
        let (Self::Set(Set { key, etag, .. }) | Self::Delete(Delete { key, etag, .. })) = self;
        (key, etag)
    }

    /// The etag its key must have, if it names one.
    #[must_use]
    pub fn etag(&self) -> Option<&str> {
        let etag = match self {
            Self::Set(set) => set.etag.as_deref(),
            Self::Delete(delete) => delete.etag.as_deref(),
        };
        etag.filter(|etag| !etag.is_empty())
    }

    /// The concurrency mode, which applies if there is no etag.
    #[must_use]
    pub fn concurrency(&self) -> Concurrency {
        match self {
            Self::Set(set) => set.concurrency,
            Self::Delete(delete) => delete.concurrency,
        }
    }
}

/// Sets a key to a value.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Set {
    /// The physical key.
    pub key: String,
    /// The value, stored as it is.
    pub data: Bytes,
    /// The content type, returned with the value.
    pub content_type: Option<String>,
    /// The etag the key must have.
    pub etag: Option<String>,
    /// The concurrency mode, which applies if there is no etag.
    pub concurrency: Concurrency,
    /// How long the value lives. A set without a TTL removes the TTL of the key's earlier value.
    pub ttl: Ttl,
    /// The consistency that the request asks for.
    pub consistency: Consistency,
    /// The app's metadata, for a store that [takes it](crate::ExternalStore::for_request).
    pub metadata: BTreeMap<String, String>,
}

impl Set {
    /// Sets `key` to `data`, unconditionally and without expiry.
    #[must_use]
    pub fn new(key: impl Into<String>, data: impl Into<Bytes>) -> Self {
        Self { key: key.into(), data: data.into(), ..Self::default() }
    }

    /// Makes the set conditional on the key having this etag.
    #[must_use]
    pub fn if_match(mut self, etag: impl Into<String>) -> Self {
        self.etag = Some(etag.into());
        self
    }

    /// Makes the set conditional on the key being absent (or, with an etag, having that etag).
    #[must_use]
    pub fn first_write(mut self) -> Self {
        self.concurrency = Concurrency::FirstWrite;
        self
    }

    /// Sets the TTL.
    #[must_use]
    pub fn expiring(mut self, ttl: Ttl) -> Self {
        self.ttl = ttl;
        self
    }
}

/// Removes a key.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Delete {
    /// The physical key.
    pub key: String,
    /// The etag the key must have.
    pub etag: Option<String>,
    /// The concurrency mode, which applies if there is no etag.
    pub concurrency: Concurrency,
    /// The consistency that the request asks for.
    pub consistency: Consistency,
    /// The app's metadata, for a store that [takes it](crate::ExternalStore::for_request).
    pub metadata: BTreeMap<String, String>,
}

impl Delete {
    /// Removes `key`, if it is there.
    #[must_use]
    pub fn new(key: impl Into<String>) -> Self {
        Self { key: key.into(), ..Self::default() }
    }

    /// Makes the delete conditional on the key having this etag.
    #[must_use]
    pub fn if_match(mut self, etag: impl Into<String>) -> Self {
        self.etag = Some(etag.into());
        self
    }
}

/// The consistency that a request asks for.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Consistency {
    /// That of the store.
    #[default]
    Unspecified,
    /// One replica is enough.
    Eventual,
    /// A store with replicas waits for them.
    Strong,
}

/// The condition of a change without an etag. A given etag is checked in either mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Concurrency {
    /// The key must be absent: the first write wins. Redis then refuses writes to it without an etag.
    FirstWrite,
    /// The key must be absent, and later writes are not affected.
    IfAbsent,
    /// No condition: the last write wins.
    #[default]
    LastWrite,
}

/// How long a value lives, from the moment the request is planned.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Ttl {
    /// No expiry.
    #[default]
    Never,
    /// Expires after this time. Zero means no expiry, as does an expiry past the year 9999, which RFC 3339 cannot
    /// represent.
    After(Duration),
}

impl Ttl {
    /// A TTL in seconds; zero and below mean no expiry.
    ///
    /// ```
    /// use outrigger_state::Ttl;
    /// assert_eq!(Ttl::from_seconds(-1), Ttl::Never);
    /// assert_eq!(Ttl::from_seconds(2), Ttl::After(std::time::Duration::from_secs(2)));
    /// ```
    #[must_use]
    pub fn from_seconds(seconds: i64) -> Self {
        match u64::try_from(seconds) {
            Ok(seconds @ 1..) => Self::After(Duration::from_secs(seconds)),
            _ => Self::Never,
        }
    }
}
