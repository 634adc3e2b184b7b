//! Takes over the delayed messages of a former broker.
//!
//! Only what is overdue is taken. So runtimes that still have that broker, as during a deploy, publish it there if they can.

use crate::{
    envelope::Envelope,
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
    /// Runs until it is stopped.
    pub(crate) async fn adopt_all_of(&self, former: &Former) {
        let from = Self::new(self.space.clone(), &former.name);
        let world = &**self.space.world();
        let round = || async {
            let seen = self.space.snapshot(Level::Linearizable).await?.revision();
            world.sleep(INTERVAL).await;
            // Queued messages were due earlier, and go first.
            if self.adopt_queued(&from, seen).await? {
                self.adopt_overdue(&from, |later| former.yields(later)).await?;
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

/// A broker whose messages are adopted.
#[derive(Clone, Debug)]
pub(crate) struct Former {
    /// The name under which they are stored.
    pub(crate) name: String,
    /// The id of the adopting app, if the broker is one that apps share.
    pub(crate) source: Option<String>,
}

impl Former {
    /// A payload in a claim check can be read only by the broker that has put it there, and the events of other apps stay theirs.
    pub(crate) fn yields(&self, later: &Later) -> bool {
        let Ok(message) = Message::decode_record(later.message.clone()) else { return false };
        let is_from =
            |app: &String| Envelope::parse(&message.data).is_ok_and(|it| it.source() == *app);
        message.blob.is_none() && self.source.as_ref().is_none_or(is_from)
    }
}
