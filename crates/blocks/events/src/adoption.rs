//! Takes over the delayed messages of a former broker.
//!
//! Only what is overdue is taken. So a message keeps its destination for as long as some runtime still has that broker.

use crate::{
    later::{BATCH, COMMIT_WITHIN, Delayed},
    tables::{LATER, Later, Message, OUTGOING},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Level, Record, StoreFault, TransactError, Tx};
use outrigger_work::{Scan, until_done};
use std::time::Duration;

/// The pause between two looks, and so the least time that a queued message is left to its own broker.
const INTERVAL: Duration = Duration::from_secs(3);

impl Delayed {
    /// Runs until it is stopped. `former` is the stored name of that broker.
    pub(crate) async fn adopt_all_of(&self, former: &str) {
        let from = Self::new(self.space.clone(), former);
        let world = &**self.space.world();
        let round = || async {
            let seen = self.space.snapshot(Level::Linearizable).await?.revision();
            world.sleep(INTERVAL).await;
            // Queued messages were due earlier, and go first.
            if self.adopt_queued(&from, seen).await? {
                self.adopt_overdue(&from, has_its_payload).await?;
            }
            Ok::<_, StoreFault>(())
        };
        loop {
            until_done(world, "adopted messages", round).await;
        }
    }

    /// Takes the messages that have waited for an external broker since the revision `seen`. Returns whether none is left.
    async fn adopt_queued(&self, from: &Self, seen: u64) -> Result<bool, StoreFault> {
        loop {
            let snapshot = self.space.snapshot(Level::Linearizable).await?;
            let all = OUTGOING.range(&(from.name.clone(),));
            let rows = Scan::new(&*snapshot, &OUTGOING, all).limit(BATCH).rows().await?;
            drop(snapshot);
            let old = Vec::from_iter(
                rows.iter().map(|row| &row.key).filter(|(.., stamp)| stamp.revision <= seen),
            );
            if old.is_empty() {
                return Ok(rows.is_empty());
            }
            let take = async |tx: Tx| {
                for &key in &old {
                    let Some((message, _)) = tx.get(&OUTGOING, key).await? else { continue };
                    let (_, topic, _, stamp) = key.clone();
                    let later = Later { topic, message: message.encode_record(), is_scoped: true };
                    // Due at once, in the order of their stamps.
                    tx.put(&LATER, &(self.name.clone(), 0, stamp), &later, None);
                    tx.delete(&OUTGOING, key);
                }
                Ok::<_, TransactError<StoreFault>>(())
            };
            let deadline = Deadline::after(&**self.space.world(), COMMIT_WITHIN);
            self.space.transact(deadline, take).await.map_err(TransactError::into_error)?;
        }
    }
}

/// A payload in a claim check can be read only by the broker that has put it there.
pub(crate) fn has_its_payload(later: &Later) -> bool {
    Message::decode_record(later.message.clone()).is_ok_and(|message| message.blob.is_none())
}
