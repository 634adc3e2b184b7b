//! A row in the runtime's own store for each outbox that may have records. It is how they are found after a change of the files,
//! and how an autoscaler learns that an app without instances has to run.

use super::{OutboxPublisher, Shared, TIMEOUT};
use crate::{
    ExternalStore, GetError,
    tables::{OPEN_OUTBOXES, OpenOutbox},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, StorageName, Wall, within};
use outrigger_keyspace::{Level, Record, Space, StoreFault, TransactError, Tx, Write};
use outrigger_work::{LoopBackoff, Scan, until_done};
use std::{convert::Infallible, time::Duration};

/// How often the row is written: soon at first, since a publisher that was just leaving may have removed it.
const INTERVALS: LoopBackoff = LoopBackoff::new(Duration::from_secs(10), Duration::from_secs(600));
/// A row that is not written again for this long is that of a crashed publisher. It exceeds the longest interval.
const ATTENDED_FOR: Duration = Duration::from_secs(660);
/// How long the row outlasts its last write.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How long a shutdown waits for its removal or its last write.
const CLOSED_WITHIN: Duration = Duration::from_secs(1);

/// Where `store` has its records, in words.
pub(in crate::api) fn place_of(store: &dyn ExternalStore) -> String {
    match (store.location(), store.shards()) {
        (Some(location), _) => location.to_owned(),
        (None, Some(_)) => format!("the same shards, with the key prefix {:?}", store.key_prefix()),
        (None, None) => "the same system".to_owned(),
    }
}

/// How many outboxes of `app` may have records that nobody publishes. The records cannot be counted:
/// only a runtime of the app reaches their store.
pub(crate) async fn unattended_outboxes(
    space: &Space,
    app: &StorageName,
) -> Result<u64, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let range = OPEN_OUTBOXES.range(&(app.clone(),));
    let rows = Scan::new(&*snapshot, &OPEN_OUTBOXES, range).rows().await?;
    let now = space.now();
    let ends = rows.iter().filter_map(|row| row.value.attended_until_ms);
    Ok(ends.filter(|end| *end <= now.0).count() as u64)
}

/// Takes an unattended outbox out of that count, because a start of its app does nothing for it. The row stays for searches.
pub(in crate::api) async fn stop_counting(
    space: &Space,
    key: &(StorageName, String, String),
    deadline: Deadline,
) {
    let change = |tx: Tx| async move {
        if let Some((row, _)) = tx.get(&OPEN_OUTBOXES, key).await?
            && let Some(end) = row.attended_until_ms.map(Wall)
            && end <= space.now()
        {
            let row = OpenOutbox { attended_until_ms: None, ..row };
            tx.put(&OPEN_OUTBOXES, key, &row, Some(end.plus(KEPT_FOR)));
        }
        Ok::<_, TransactError<StoreFault>>(())
    };
    // If this fails, the next search for leftovers tries again.
    drop(space.transact(deadline, change).await);
}

impl OutboxPublisher {
    /// The name of the component under which its records are stored.
    pub(in crate::api) fn name(&self) -> &str {
        &self.0.component
    }

    pub(in crate::api) fn place(&self) -> String {
        place_of(&*self.0.store)
    }

    pub(in crate::api) async fn has_record(&self, key: &str) -> Result<bool, GetError> {
        Ok(self.0.get_many(&[key.to_owned()]).await?.iter().any(Option::is_some))
    }

    /// It is in use from now on.
    pub(crate) fn register_in(&self, space: &Space) {
        // Fails if it is registered.
        drop(self.0.registry.set(space.clone()));
    }
}

impl Shared {
    fn row(&self) -> Bytes {
        let app = StorageName::new(&self.namespace, &self.app_id);
        OPEN_OUTBOXES.key(&(app, self.component.clone(), place_of(&*self.store)))
    }

    /// The outbox counts as unattended after `attended_for`, or never.
    fn put_row(&self, space: &Space, topic: &str, attended_for: Option<Duration>) -> Write {
        let now = space.now();
        let attended_until_ms = attended_for.map(|duration| now.plus(duration).0);
        Write::Put {
            key: self.row(),
            value: OpenOutbox { topic: topic.to_owned(), attended_until_ms }.encode_record(),
            expires_at: Some(now.plus(KEPT_FOR)),
        }
    }

    pub(super) async fn stay_registered(&self, topic: &str) -> Infallible {
        let space = self.registry.wait().await;
        let put = || space.write(vec![self.put_row(space, topic, Some(ATTENDED_FOR))]);
        let mut intervals = INTERVALS;
        loop {
            until_done(&*self.world, "outbox registry", put).await;
            intervals.wait(&*self.world).await;
        }
    }

    /// Takes back what a publisher has [registered at its close](Self::register_at_close), once its records are published.
    pub(super) async fn register_drains(&self, topic: &str) -> Infallible {
        let mut drains = self.drained_until.subscribe();
        let space = self.registry.wait().await;
        let attend = |tx: Tx| async move {
            if let Some(stored) = tx.get_raw(&self.row()).await?
                && self.has_drained(&OpenOutbox::decode_record(stored.bytes)?)
            {
                tx.write(self.put_row(space, topic, Some(ATTENDED_FOR)));
            }
            Ok::<_, TransactError<StoreFault>>(())
        };

        let write = || space.transact(Deadline::after(&*self.world, TIMEOUT), attend);
        while drains.changed().await.is_ok() {
            // That publisher writes its row after it has left the members.
            self.world.sleep(CLOSED_WITHIN).await;
            Box::pin(until_done(&*self.world, "outbox registry", write)).await;
        }
        std::future::pending().await
    }

    fn has_drained(&self, row: &OpenOutbox) -> bool {
        row.attended_until_ms.is_some_and(|end| end < self.drained_until.borrow().0)
    }

    /// This was the last publisher, and it has left no record.
    pub(super) async fn unregister(&self) {
        let Some(space) = self.registry.get() else { return };
        let delete = |tx: Tx| async move {
            let Some(stored) = tx.get_raw(&self.row()).await? else { return Ok(()) };
            let row = OpenOutbox::decode_record(stored.bytes)?;
            // Another publisher may just have left records, of which this one has not heard.
            if row.attended_until_ms.is_none_or(|end| end > space.now().0) || self.has_drained(&row)
            {
                tx.write(Write::Delete { key: self.row() });
            }
            Ok::<_, TransactError<StoreFault>>(())
        };

        let deadline = Deadline::after(&*self.world, CLOSED_WITHIN);
        // If this fails, the outbox counts as that of a crashed publisher.
        drop(within(&*self.world, deadline, space.transact(deadline, delete)).await);
    }

    /// This publisher may have left records. One that goes on corrects the row with its next write.
    pub(super) async fn register_at_close(&self, topic: &str, attended_for: Option<Duration>) {
        let Some(space) = self.registry.get() else { return };
        let put = space.write(vec![self.put_row(space, topic, attended_for)]);
        // If this fails, it is noticed as late as a crash.
        drop(within(&*self.world, Deadline::after(&*self.world, CLOSED_WITHIN), put).await);
    }
}
