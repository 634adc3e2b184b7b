//! The layers that every read and write of the API passes.
//!
//! ```text
//!   encryption -> parts of a bulk read -> semantic locks -> cache -> policy -> AnyStore (shards or sites, or one system)
//! ```
//!
//! A layer for which the component has no setting passes the request on. Encryption is outermost, so a cache and its pending writes
//! hold only ciphertext.
//!
//! A request that all inner layers would pass on to an embedded store skips them. A new layer adds its condition to `direct.rs`.

mod backing;
mod by_shard;
mod cache;
mod encryption;
mod semantic_locks;

use super::{StateStore, WriteKind};
use crate::{Change, GetError, Item, apply::Guard, codes};
use backing::Backing;
use by_shard::ByShard;
use cache::Cached;
use encryption::Encrypted;
use outrigger_coordination::Fence;
use outrigger_kernel::Deadline;
use outrigger_keyspace::Write;
use outrigger_resilience::GaveUp;
use outrigger_server::errors::Fault;
use semantic_locks::SemanticLocks;

type Stored = ByShard<SemanticLocks<Cached<Backing>>>;

/// The layers that see values in their stored form.
pub(super) const STORED: Stored = ByShard(SemanticLocks(Cached(Backing)));
/// All layers.
pub(super) const STACK: Encrypted<Stored> = Encrypted(STORED);

/// One step between a request and its store. `store` has the component, and what the request has asked for.
pub(super) trait Layer {
    async fn read(&self, store: &StateStore<'_>, read: Read<'_>) -> Result<Items, Fault>;

    /// May take the contents of `commit`. It is borrowed, so that the future of each layer does not hold a copy.
    async fn write(&self, store: &StateStore<'_>, commit: &mut Commit) -> Result<(), Fault>;
}

/// The result for each key of a read, in their order.
pub(super) type Items = Vec<Result<Option<Item>, Fault>>;

#[derive(Clone, Copy)]
pub(super) struct Read<'a> {
    /// Physical keys.
    pub(super) keys: &'a [String],
    /// The app's key, unless this is a bulk read.
    pub(super) single: Option<&'a str>,
    pub(super) deadline: Deadline,
}

/// Changes that are applied together, and their conditions.
#[derive(Clone)]
pub(super) struct Commit {
    pub(super) kind: WriteKind,
    pub(super) changes: Vec<Change>,
    pub(super) fences: Vec<Fence>,
    pub(super) guard: Guard,
    /// Other writes to the key space.
    pub(super) also: Vec<Write>,
    pub(super) deadline: Deadline,
}

/// The values and the revision that a store has read under its policy.
type Found = Result<Result<(Vec<Option<Item>>, u64), GetError>, GaveUp>;

impl Read<'_> {
    /// Its name in metrics.
    fn operation(&self) -> &'static str {
        if self.single.is_some() { "get" } else { "bulk_get" }
    }

    /// Its result, with the error that the app gets.
    pub(super) fn result(&self, store: &StateStore<'_>, found: Found) -> Result<Items, Fault> {
        let items = match self.single {
            Some(key) => store.read(found, &codes::STATE_GET, format_args!("get {key} from"))?,
            None => store.read(found, &codes::STATE_BULK_GET, "get keys from")?,
        };
        Ok(items.into_iter().map(Ok).collect())
    }
}
