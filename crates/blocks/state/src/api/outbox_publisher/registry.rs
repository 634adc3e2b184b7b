//! A row in the runtime's own store for each outbox that may have records. It is how they are found after a change of the files.

use super::{OutboxPublisher, Shared};
use crate::{
    ExternalStore, GetError,
    tables::{OPEN_OUTBOXES, OpenOutbox},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Record, Space, Write};
use outrigger_server::storage_name;
use outrigger_work::{Pauses, until_done};
use std::{convert::Infallible, time::Duration};

/// How often the row is written: soon at first, since a publisher that was just leaving may have removed it.
const INTERVALS: Pauses = Pauses::new(Duration::from_secs(10), Duration::from_secs(600));
/// How long it outlasts that.
const KEPT_FOR: Duration = Duration::from_secs(30 * 24 * 60 * 60);
/// How long a shutdown waits for its removal.
const REMOVED_WITHIN: Duration = Duration::from_secs(1);

/// Where `store` has its records, in words.
pub(in crate::api) fn place_of(store: &dyn ExternalStore) -> String {
    match (store.location(), store.shards()) {
        (Some(location), _) => location.to_owned(),
        (None, Some(_)) => format!("the same shards, with the key prefix {:?}", store.key_prefix()),
        (None, None) => "the same system".to_owned(),
    }
}

impl OutboxPublisher {
    /// The name of the component under which its records are stored.
    pub(in crate::api) fn name(&self) -> &str {
        &self.0.component
    }

    pub(in crate::api) fn place(&self) -> String {
        place_of(&*self.0.store)
    }

    /// Whether it publishes the same records as `other`, if both are of one app.
    pub(in crate::api) fn shares_records(&self, other: &Self) -> bool {
        self.name() == other.name() && self.place() == other.place()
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
        let app = storage_name(&self.namespace, &self.app);
        OPEN_OUTBOXES.key(&(app, self.component.clone(), place_of(&*self.store)))
    }

    pub(super) async fn stay_registered(&self, topic: &str) -> Infallible {
        let space = self.registry.wait().await;
        let put = || {
            let expires_at = Some(space.now().plus(KEPT_FOR));
            space.write(vec![Write::Put {
                key: self.row(),
                value: OpenOutbox { topic: topic.to_owned() }.encode_record(),
                expires_at,
            }])
        };
        let mut intervals = INTERVALS;
        loop {
            until_done(&*self.world, "outbox registry", put).await;
            intervals.wait(&*self.world).await;
        }
    }

    /// This was the last publisher, and it has left no record.
    pub(super) async fn unregister(&self) {
        let Some(space) = self.registry.get() else { return };
        let delete = space.write(vec![Write::Delete { key: self.row() }]);
        // If this fails, the row only causes a search or a warning.
        drop(within(&*self.world, Deadline::after(&*self.world, REMOVED_WITHIN), delete).await);
    }
}
