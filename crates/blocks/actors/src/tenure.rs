//! A tenure: the time for which this host owns a slot, and the condition of the commits in that time.

use crate::{ports::Timer, shared::Shared, stay::Hosting, tables::Claim};
use bytes::Bytes;
use outrigger_coordination::Fence;
use outrigger_keyspace::{StoreFault, TransactError, Tx};
use outrigger_work::Slot;
use parking_lot::Mutex;
use std::{collections::BTreeMap, sync::Arc};
use tokio::sync::{RwLock, RwLockReadGuard};
use tokio_util::sync::CancellationToken;

pub(crate) type Claims = BTreeMap<Arc<str>, Ownership>;

pub(crate) struct Tenure {
    pub(crate) slot: Slot,
    pub(crate) hosting: Arc<Hosting>,
    /// Cancelled when it starts no more turns.
    pub(crate) closed: CancellationToken,
    /// The claims of other hosts, each with a token that is cancelled at its end.
    pub(crate) inherited: BTreeMap<String, (Claim, CancellationToken)>,
    /// The claims of its own turns. Commits hold it for reading, so that none is caught between the slot and a claim.
    pub(crate) claims: RwLock<Claims>,
    /// The timers that wait for the app to restart, with the ids of their actors.
    pub(crate) paused_timers: Mutex<Vec<(Arc<str>, Timer)>>,
}

impl Tenure {
    /// Whether it has closed because the app is gone, rather than for a move or a failed health check.
    pub(crate) fn awaits_restart(&self) -> bool {
        self.hosting.stop.is_cancelled() && self.hosting.app.is_healthy()
    }

    /// The claim that another host still has on an actor.
    pub(crate) fn inherited(&self, id: &str) -> Option<&(Claim, CancellationToken)> {
        self.inherited.get(id).filter(|(_, ended)| !ended.is_cancelled())
    }

    /// Runs a transaction if an actor is still owned under this tenure; `None` if it is not.
    pub(crate) async fn transact<T, F: Future<Output = Result<T, TransactError<StoreFault>>>>(
        &self,
        (shared, id): (&Shared, &str),
        body: impl Fn(Tx) -> F,
    ) -> Result<Option<T>, StoreFault> {
        let (ownership, _stays) = self.ownership(id).await;
        let ownership = &ownership;
        let body = &body;
        let owned = |tx: Tx| async move {
            if ownership.holds(&tx).await? { body(tx).await.map(Some) } else { Ok(None) }
        };
        let done = Box::pin(shared.space.transact(shared.deadline(), owned)).await;
        Ok(done.map_err(TransactError::into_error)?.0)
    }

    /// The condition of a commit for an actor, and a guard to hold until that has ended.
    pub(crate) async fn ownership(&self, id: &str) -> (Ownership, RwLockReadGuard<'_, Claims>) {
        let claims = self.claims.read().await;
        (
            claims
                .get(id)
                .cloned()
                .unwrap_or_else(|| Ownership::Slot(Box::new(self.slot.fence.clone()))),
            claims,
        )
    }
}

/// The condition of a commit for an actor.
#[derive(Clone, Debug)]
pub enum Ownership {
    /// This host owns its slot.
    Slot(Box<Fence>),
    /// The row with this key, the claim of its turn, has this revision.
    Claim(Bytes, u64),
}

impl Ownership {
    /// Whether it holds. `tx` commits only if that stays so.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn holds<E>(&self, tx: &Tx) -> Result<bool, TransactError<E>> {
        match self {
            _ if outrigger_work::planted::Bug::WriteActorsUnfenced.is_planted() => Ok(true),
            Self::Slot(fence) => fence.holds(tx).await,
            Self::Claim(key, revision) => {
                Ok(tx.get_raw(key).await?.is_some_and(|row| row.revision == *revision))
            }
        }
    }
}
