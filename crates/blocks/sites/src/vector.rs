//! [`Vector`]: a version vector in the form in which it is stored and sent.

use base64::{Engine, engine::general_purpose::URL_SAFE_NO_PAD};
use outrigger_server::idempotency::digest;
use prost::Message;
use std::collections::BTreeMap;

/// The longest token.
const TOKEN_BYTES_MAX: usize = 8 << 10;

/// For each site id, the revision up to which its writes are included.
#[derive(Clone, PartialEq, Eq, Message)]
pub struct Vector {
    /// The revisions, by site id.
    #[prost(btree_map = "fixed64, uint64", tag = "1")]
    pub revisions: BTreeMap<u64, u64>,
}

/// The field of a token that says which store it is of. A token without it counts for any.
#[derive(Clone, Copy, PartialEq, Eq, Message)]
struct Owner {
    #[prost(fixed64, tag = "2")]
    store: u64,
}

impl Owner {
    fn of(store: &str) -> Self {
        Self {
            store: digest([store.as_bytes()]).first_chunk().copied().map_or(0, u64::from_be_bytes),
        }
    }
}

impl Vector {
    /// The revision of a site id; 0 if none of its writes is included.
    #[must_use]
    pub fn get(&self, id: u64) -> u64 {
        self.revisions.get(&id).copied().unwrap_or(0)
    }

    pub(crate) fn covers(&self, origin: &Origin) -> bool {
        origin.revision <= self.get(origin.id)
    }

    /// Whether `other` includes all that this does.
    #[must_use]
    pub fn is_within(&self, other: &Self) -> bool {
        self.revisions.iter().all(|(id, revision)| *revision <= other.get(*id))
    }

    pub(crate) fn add(&mut self, id: u64, revision: u64) {
        if revision > self.get(id) {
            self.revisions.insert(id, revision);
        }
    }

    pub(crate) fn join(&mut self, other: &Self) {
        other.revisions.iter().for_each(|(id, revision)| self.add(*id, *revision));
    }

    /// Its form in a header.
    pub(crate) fn token(&self, store: &str) -> String {
        format!(
            "1{}",
            URL_SAFE_NO_PAD
                .encode([self.encode_to_vec(), Owner::of(store).encode_to_vec()].concat())
        )
    }

    /// Joins those of the `tokens`, with commas between them, that are of `store`. It also returns the others, each after a comma.
    pub(crate) fn parse(tokens: &str, store: &str) -> Option<(Self, String)> {
        let mut vector = Self::default();
        let mut others = String::new();
        let tokens = Some(tokens).filter(|tokens| tokens.len() <= TOKEN_BYTES_MAX)?.split(',');
        for token in tokens.map(str::trim).filter(|token| !token.is_empty()) {
            let bytes = &*URL_SAFE_NO_PAD.decode(token.strip_prefix('1')?).ok()?;
            if [Owner::of(store), Owner::default()].contains(&Owner::decode(bytes).ok()?) {
                vector.join(&Self::decode(bytes).ok()?);
            } else {
                others.extend([",", token]);
            }
        }
        Some((vector, others))
    }
}

/// Where and when a write was made.
#[derive(Clone, PartialEq, Eq, prost::Message)]
pub(crate) struct Origin {
    #[prost(fixed64, tag = "1")]
    pub(crate) id: u64,
    /// Stored as 0 at the site itself, where it is the revision of the row.
    #[prost(uint64, tag = "2")]
    pub(crate) revision: u64,
    #[prost(string, tag = "3")]
    pub(crate) site: String,
    /// By the hybrid clock.
    #[prost(fixed64, tag = "4")]
    pub(crate) stamp: u64,
}

impl Origin {
    /// With its revision, if the row that it is stored in has this one.
    pub(crate) fn stored_at(self, revision: u64) -> Self {
        Self { revision: if self.revision == 0 { revision } else { self.revision }, ..self }
    }
}
