//! Commits a transaction together with its record and its pointers, and again if another transaction has changed one of those.

use super::{
    OutboxPublisher, PendingRecord,
    pointers::{INDEXED_MAX, Pointer},
};
use crate::{Change, OPERATIONS_MAX, codes};
use http::StatusCode;
use outrigger_events::NewMessage;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::StoreFault;
use outrigger_server::errors::Fault;
use outrigger_work::LoopBackoff;
use std::{collections::BTreeSet, time::Duration};
use tokio::sync::MutexGuard;
use xxhash_rust::xxh3::xxh3_64;

/// The backoff after another instance was first.
const BACKOFF: LoopBackoff = LoopBackoff::new(Duration::from_millis(1), Duration::from_millis(16));
/// How long the first read of the pointers may take.
const READ_WITHIN: Duration = Duration::from_secs(2);

impl OutboxPublisher {
    /// Commits `changes` and `events` with `apply`, which is the store's transaction.
    pub(in crate::api) async fn commit<F: Future<Output = Result<(), Fault>>>(
        &self,
        changes: &[Change],
        events: &[NewMessage],
        deadline: Deadline,
        apply: impl Fn(Vec<Change>) -> F,
    ) -> Result<(), Fault> {
        let shared = &*self.0;
        let world = &*shared.world;
        let sibling_key = changes.first().map_or("", Change::key);
        let turn = async {
            let mut keys = shared.pointer_keys(events, sibling_key).await;
            // A transaction near the limit does without some tails, rather than being refused.
            keys.truncate(OPERATIONS_MAX.saturating_sub(changes.len() + 1).max(1));
            (self.take_turn(&keys).await, keys)
        };

        let (_turn, keys) =
            within(world, deadline, turn).await.map_err(|_| failed(&StoreFault::Contended))?;
        let first_read = within(
            world,
            deadline.earliest(Deadline::after(world, READ_WITHIN)),
            shared.read_pointers(&keys),
        );

        // A wrong guess is only a conflict. And it is the transaction that has the app's retry policy, and reports an outage.
        let mut pointers = match first_read.await {
            Ok(Ok(pointers)) => pointers,
            _ => keys.iter().cloned().map(Pointer::absent).collect(),
        };
        let mut backoff = BACKOFF;
        loop {
            let (own_changes, pending) = self.prepare(events, sibling_key, &pointers)?;
            let Err(fault) = apply([changes, &own_changes].concat()).await else {
                pending.committed();
                return Ok(());
            };
            let is_uncertain = fault.is_uncertain_conflict();
            let is_conflict = is_uncertain || fault.http() == StatusCode::CONFLICT;
            let read = if is_conflict && !keys.is_empty() {
                backoff.wait(world).await;
                let read = within(world, deadline, shared.read_pointers(&keys)).await;
                if is_uncertain && !matches!(read, Ok(Ok(_))) {
                    return Err(fault);
                }
                let read = read.map_err(|_| failed(&StoreFault::Contended))?;
                read.map_err(|error| failed(&StoreFault::Unavailable(error.to_string())))?
            } else {
                pointers.clone()
            };

            if read
                .iter()
                .any(|pointer| pointer.records.iter().any(|key| key == own_changes[0].key()))
            {
                // The retry policy has repeated an attempt whose response was lost.
                pending.committed();
                return Ok(());
            }

            let had_no_effect = fault.http().is_client_error()
                && fault.effect() != Some(outrigger_server::errors::Effect::Unknown);
            if had_no_effect {
                pending.refused();
            }
            if read == pointers || !had_no_effect {
                return Err(fault);
            }
            pointers = read;
        }
    }

    /// Waits until no other transaction of this instance changes one of these pointers: all but one would have to be repeated.
    async fn take_turn(&self, keys: &[String]) -> Vec<MutexGuard<'_, ()>> {
        let locks = &self.0.pointer_locks;
        // In ascending order, so that no two wait for each other.
        let places: BTreeSet<_> =
            keys.iter().map(|key| xxh3_64(key.as_bytes()) % locks.len() as u64).collect();
        let mut taken = Vec::with_capacity(places.len());
        for place in places {
            taken.push(locks[usize::try_from(place).unwrap_or_default()].lock().await);
        }
        taken
    }

    /// The changes that store a new record, which is the first of them, and make `pointers` name it.
    fn prepare(
        &self,
        events: &[NewMessage],
        sibling_key: &str,
        pointers: &[Pointer],
    ) -> Result<(Vec<Change>, PendingRecord<'_>), Fault> {
        let shared = &*self.0;
        if pointers.iter().any(|pointer| pointer.records.len() >= INDEXED_MAX) {
            return Err(failed(&StoreFault::Full(
                "too many events of its outbox wait for the broker".to_owned(),
            )));
        }

        let mut record = shared.new_record(events.to_vec(), sibling_key);
        let mut changes = Vec::with_capacity(pointers.len() + 1);
        for mut pointer in pointers.iter().cloned() {
            if !shared.is_index(&pointer.key) {
                record.links.after.append(&mut pointer.records);
            }
            record.links.pointers.push(pointer.key.clone());
            pointer.records.push(record.key.clone());
            changes.push(shared.store_pointer(pointer));
        }
        changes.insert(0, record.change());
        Ok((changes, PendingRecord { shared, record: Some(record) }))
    }
}

fn failed(why: &StoreFault) -> Fault {
    Fault::new(
        &codes::STATE_TRANSACTION,
        format!("the outbox could not take the transaction: {why}"),
    )
    .of_store(why)
}
