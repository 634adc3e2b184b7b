//! State writes: applies a list of changes atomically, in one commit.
//!
//! The list is first *planned*, without touching the store: keys, etags and sizes are checked, records encoded, expiry
//! times fixed. A plan without conditions is committed as a blind write, since no concurrent write could invalidate it.
//! A plan with conditions (or fences) runs as a transaction: its conditions are checked against one snapshot, and the
//! commit is refused if any of those keys has changed since. So does a plan that changes keys with [indexes](crate::index).

use crate::{
    change::{Change, Concurrency, Set, Ttl},
    error::ApplyError,
    etag,
    index::Conflicts,
    limits::OPERATIONS_MAX,
    store::Store,
    tables::Entry,
};
use bytes::Bytes;
use outrigger_coordination::Fence;
use outrigger_kernel::{
    Deadline, Wall,
    logical::{self, HybridStamp},
    within,
};
use outrigger_keyspace::{Committed, StoreFault, TransactError, Tx, Write, limits};
use outrigger_work::idempotency::Receipt;
use prost::Message;

/// 9999-12-31T23:59:59.999Z, the last instant RFC 3339 can write.
const EXPIRY_MAX: Wall = Wall(253_402_300_799_999);

/// A request, checked and encoded.
struct Plan {
    writes: Vec<Write>,
    conditions: Vec<Condition>,
    planned_at: Wall,
}

/// Conditions of a commit that lie outside the store's own keys, in the same key space.
#[derive(Clone, Debug, Default)]
pub(crate) struct Guard {
    /// The idempotency key of the request, which must be new.
    pub(crate) receipt: Option<Receipt>,
    /// Keys that must be absent.
    pub(crate) absent: Vec<Bytes>,
    /// A key of another block, and the revision that it must have; `None` if it must be absent.
    pub(crate) unchanged: Option<(Bytes, Option<u64>)>,
}

impl Guard {
    pub(crate) fn is_empty(&self) -> bool {
        self.receipt.is_none() && self.absent.is_empty() && self.unchanged.is_none()
    }

    async fn check(&self, tx: &Tx) -> Result<(), TransactError<ApplyError>> {
        if let Some((key, revision)) = &self.unchanged
            && tx.get_raw(key).await?.map(|value| etag::revision_of(key, &value)) != *revision
        {
            return Err(TransactError::Refused(ApplyError::SomeEtagMismatch));
        }

        let mut holds = true;
        for key in &self.absent {
            holds &= tx.get_raw(key).await?.is_none();
        }
        if let Some(receipt) = &self.receipt {
            holds &= receipt.add_to(tx).await?;
        }
        if holds { Ok(()) } else { Err(TransactError::Refused(ApplyError::Overtaken)) }
    }
}

/// The condition that a key must meet before the request.
struct Condition {
    stored_key: Bytes,
    key: String,
    expected: Expected,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Expected {
    Absent,
    Revision(u64),
}

impl Store {
    /// Applies all of `changes` in one commit, or none of them.
    ///
    /// Conditions are checked against the state before the request; then the changes apply in order. An empty list
    /// succeeds and returns the revision it found.
    ///
    /// # Errors
    /// See [`ApplyError`].
    pub async fn apply(
        &self,
        changes: Vec<Change>,
        deadline: Deadline,
    ) -> Result<Committed, ApplyError> {
        self.apply_with(changes, Vec::new(), Vec::new(), deadline).await
    }

    /// Like [`Store::apply`], with two additions.
    ///
    /// All of `fences` have to hold until the commit: a writer whose lock or slot has expired or changed owner changes
    /// nothing. And `also` is written in the same commit, after the changes, which makes saving state and publishing an
    /// event atomic. Both must be of the same space.
    ///
    /// # Errors
    /// [`ApplyError::Fenced`] for the first fence that does not hold; see [`ApplyError`].
    pub async fn apply_with(
        &self,
        changes: Vec<Change>,
        fences: Vec<Fence>,
        also: Vec<Write>,
        deadline: Deadline,
    ) -> Result<Committed, ApplyError> {
        self.apply_guarded(changes, (&fences, &Guard::default()), also, deadline).await
    }

    /// Like [`Store::apply_with`], if the guard holds too.
    pub(crate) async fn apply_guarded(
        &self,
        changes: Vec<Change>,
        (fences, guard): (&[Fence], &Guard),
        also: Vec<Write>,
        deadline: Deadline,
    ) -> Result<Committed, ApplyError> {
        if let Some(fence) = fences.iter().find(|fence| !fence.is_of(self.space())) {
            return Err(ApplyError::FenceElsewhere { what: fence.to_string() });
        }
        let plan = self.plan(changes, also)?;
        self.check_deadline(deadline)?;
        let space = self.space();
        let lease = match self.indexed_prefixes().lease(plan.planned_at) {
            Some(lease) => lease,
            None => Box::pin(self.indexed_prefixes().renew(space, deadline)).await?,
        };

        let is_blind = plan.conditions.is_empty()
            && fences.is_empty()
            && guard.is_empty()
            && !self.changes_indexed_keys(lease.prefixes(), &plan.writes);
        let committed = if !is_blind || plan.writes.is_empty() {
            // Boxed: most writes are blind, and their futures should not be as large as a transaction's.
            Box::pin(self.commit_checked(&plan, (fences, guard), lease.prefixes(), deadline))
                .await?
        } else {
            match within(&**space.world(), deadline, space.write(plan.writes)).await {
                Ok(committed) => committed?,
                Err(_) => return Err(StoreFault::Elapsed.into()),
            }
        };

        if lease.is_exceeded_at(committed.time) {
            self.restart_builds_unknown_to(lease);
        }
        Ok(committed)
    }

    /// Commits `plan` in a transaction that checks all conditions.
    async fn commit_checked(
        &self,
        plan: &Plan,
        (fences, guard): (&[Fence], &Guard),
        indexed_prefixes: &[String],
        deadline: Deadline,
    ) -> Result<Committed, ApplyError> {
        let conflicts = &Conflicts::default();
        let body = |tx: Tx| async move {
            conflicts.begin_attempt();
            guard.check(&tx).await?;
            for fence in fences {
                if !fence.holds(&tx).await? {
                    let what = fence.to_string();
                    let token = fence.token();
                    return Err(TransactError::Refused(ApplyError::Fenced { what, token }));
                }
            }

            self.check(&plan.conditions, &tx).await?;
            for write in &plan.writes {
                tx.write(write.clone());
            }
            for prefix in indexed_prefixes {
                self.update_indexes(&tx, prefix, &plan.writes, conflicts).await?;
            }
            Ok(())
        };

        let transaction = self.space().transact::<_, ApplyError, _, _>(deadline, body);
        let ((), committed) = transaction.await.map_err(TransactError::into_error)?;
        Ok(committed)
    }

    fn plan(&self, changes: Vec<Change>, mut also: Vec<Write>) -> Result<Plan, ApplyError> {
        if changes.len() > OPERATIONS_MAX {
            return Err(ApplyError::TooManyOperations { count: changes.len() });
        }

        let now = self.space().now();
        // One stamp for all changes: they become visible together.
        let stamp = logical::stamp(&**self.space().world(), now);
        let writes = Vec::with_capacity(changes.len() + also.len());
        let mut plan = Plan { writes, conditions: Vec::new(), planned_at: now };

        for change in changes {
            let stored_key = self.stored_key(change.key()).map_err(ApplyError::Key)?;
            if let Some(expected) = expected(&change)? {
                let key = change.key().to_owned();
                let stored_key = stored_key.clone();
                plan.conditions.push(Condition { stored_key, key, expected });
            }
            plan.writes.push(match change {
                Change::Set(set) => put(stored_key, set, now, stamp)?,
                Change::Delete(_) => Write::Delete { key: stored_key },
            });
        }
        plan.writes.append(&mut also);
        Ok(plan)
    }

    async fn check(
        &self,
        conditions: &[Condition],
        tx: &Tx,
    ) -> Result<(), TransactError<ApplyError>> {
        for condition in conditions {
            let value = tx.get_raw(&condition.stored_key).await?;
            let found = match value.filter(|value| self.is_live(value)) {
                Some(value) => Expected::Revision(etag::revision_of(&condition.stored_key, &value)),
                None => Expected::Absent,
            };
            if found != condition.expected {
                let key = condition.key.clone();
                return Err(TransactError::Refused(ApplyError::EtagMismatch { key }));
            }
        }
        Ok(())
    }
}

/// The condition of `change` on its key; `None` if it is unconditional.
fn expected(change: &Change) -> Result<Option<Expected>, ApplyError> {
    match (change.etag(), change.concurrency()) {
        (Some(given), _) => match etag::parse(given) {
            Some(revision) => Ok(Some(Expected::Revision(revision))),
            None => Err(ApplyError::EtagMalformed {
                key: change.key().to_owned(),
                etag: given.to_owned(),
            }),
        },
        (None, Concurrency::FirstWrite | Concurrency::IfAbsent) => Ok(Some(Expected::Absent)),
        (None, Concurrency::LastWrite) => Ok(None),
    }
}

fn put(stored_key: Bytes, set: Set, now: Wall, stamp: HybridStamp) -> Result<Write, ApplyError> {
    let content_type = set.content_type.unwrap_or_default();
    let entry =
        Entry { data: set.data, content_type, stamp: stamp.to_bits(), original_revision: 0 };

    // Checked before encoding, so that a value over the limit is not copied first.
    let bytes = entry.encoded_len();
    if bytes > limits::VALUE_BYTES_MAX {
        return Err(ApplyError::ValueTooLarge { key: set.key, bytes });
    }
    let mut value = Vec::with_capacity(bytes);
    entry.append_to(&mut value);
    Ok(Write::Put { key: stored_key, value: value.into(), expires_at: expiry(set.ttl, now) })
}

/// When a value expires that is written `now`.
#[must_use]
pub fn expiry(ttl: Ttl, now: Wall) -> Option<Wall> {
    match ttl {
        Ttl::After(lifetime) if !lifetime.is_zero() => {
            // A lifetime of less than a millisecond still expires after `now`.
            let at = now.plus(lifetime).max(Wall(now.0.saturating_add(1)));
            (at <= EXPIRY_MAX).then_some(at)
        }
        Ttl::After(_) | Ttl::Never => None,
    }
}
