//! The short way to an embedded store, for a request for which only the encryption layer has work.
//!
//! That is most requests. Each layer is a future that every poll passes through, and together they cost about as much as the store.

use super::{StateStore, WriteKind, apply_class, faults::end_attempt, read_class};
use crate::{AnyStore, ApplyError, GetError, Item, Store, codes};
use outrigger_kernel::Mono;
use outrigger_keyspace::Committed;
use outrigger_server::{errors::Fault, policies::OpenAttempts};
use std::sync::atomic::Ordering;

impl StateStore<'_> {
    /// The store, if it is embedded, and there is no cache, policy or semantic lock before it.
    pub(super) fn direct(&self) -> Option<&Store> {
        let AnyStore::Embedded(store) = &self.component.store else { return None };
        let is_direct = self.cached.is_none()
            && self.component.outbound.is_idle()
            && !self.pending.matters(self.marks());
        is_direct.then_some(store)
    }

    /// The same for a write, which must also need no look at the encryption mark, and join no other block's commit.
    pub(super) fn direct_for_write(&self) -> Option<&Store> {
        if self.mark.is_none() && self.joined.is_none() { self.direct() } else { None }
    }

    /// Records a direct read of the app's `key`, and returns its result.
    pub(super) fn end_direct_read(
        &self,
        key: &str,
        started: Mono,
        found: Result<(Option<Item>, u64), GetError>,
    ) -> Result<Option<Item>, Fault> {
        self.record("get", started, read_class, Ok(&found));
        self.read(Ok(found), &codes::STATE_GET, format_args!("get {key} from"))
    }

    /// Records a direct write, and returns its result.
    pub(super) fn end_direct_write(
        &self,
        kind: WriteKind,
        started: Mono,
        applied: Result<Committed, ApplyError>,
    ) -> Result<(), Fault> {
        self.record(kind.name, started, apply_class, Ok(&applied));
        if let Ok(committed) = &applied {
            self.revision.store(committed.revision, Ordering::Relaxed);
            return Ok(());
        }

        // Only a failure needs its attempt counted.
        let result = applied.map(|committed| committed.revision);
        let attempts = OpenAttempts::default();
        attempts.begin();
        end_attempt(&attempts, &result);
        self.end_write(kind, &attempts, Ok(result))
    }
}
