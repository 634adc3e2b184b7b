//! The layer that lets a request wait or fail while a saga has marked one of its keys as pending.

use super::{Commit, Items, Layer, Read};
use crate::{
    Change,
    api::{operation::StateStore, pending::Passage},
    codes,
};
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_server::errors::Fault;
use outrigger_work::idempotency::Receipt;

/// How often a request that yields to sagas reads values that keep changing, with a look at the marks after each read.
const READS_MAX: u32 = 3;

pub(in crate::api::operation) struct SemanticLocks<L>(pub(super) L);

impl<L: Layer> Layer for SemanticLocks<L> {
    async fn read(&self, store: &StateStore<'_>, read: Read<'_>) -> Result<Items, Fault> {
        let mut earlier = None;
        let mut attempts = 0;
        loop {
            let items = self.0.read(store, read).await?;
            // Values that were the same before and after a look at the marks were free at that moment.
            if !store.pending.matters(store.marks()) || earlier.as_ref() == Some(&items) {
                return Ok(items);
            }
            let keys = read.keys.iter().map(String::as_str).collect();
            let has_waited = pass(store, keys, read.deadline).await?.has_waited;
            attempts = if has_waited { 0 } else { attempts + 1 };
            if !store.pending.yields() || attempts == READS_MAX {
                return Ok(items);
            }
            earlier = (!has_waited).then_some(items);
        }
    }

    async fn write(&self, store: &StateStore<'_>, commit: &mut Commit) -> Result<(), Fault> {
        loop {
            let again = store.pending.waits().then(|| Box::new(commit.clone()));
            if store.pending.matters(store.marks()) {
                let keys = commit.changes.iter().map(Change::key).collect();
                commit.guard.absent = pass(store, keys, commit.deadline).await?.absent_marks;
            }

            let Err(fault) = self.0.write(store, commit).await else { return Ok(()) };
            // A request whose idempotency key another has taken gets the same code.
            let is_marked = fault.code() == codes::STATE_PENDING.code
                && !store.receipt.get().is_some_and(Receipt::is_taken);
            match again {
                Some(again) if is_marked && !fault.is_uncertain_conflict() => *commit = *again,
                _ => return Err(fault),
            }
        }
    }
}

/// See [`Pending::pass`](crate::api::pending::Pending::pass).
fn pass<'a>(
    store: &'a StateStore<'_>,
    physical: Vec<&'a str>,
    deadline: Deadline,
) -> BoxFuture<'a, Result<Passage, Fault>> {
    let place = (&*store.component.name, store.space());
    Box::pin(async move {
        store.pending.pass(store.host, store.marks(), place, &physical, deadline).await
    })
}
