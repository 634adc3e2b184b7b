//! The idempotency keys of starts in an app with several stores.
//!
//! A key is claimed and answered in the main store, and a crash between the two leaves the outcome unknown there. So the commit of the
//! start leaves a receipt in the partition of its instance, where a repeated request finds it.

use crate::{partitions::Partition, tables::RECEIPTS, workflows::Workflows};
use bytes::Bytes;
use outrigger_cipher::hex;
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::{Level, Record, Space, StoreFault, TransactError, Tx, Value, Write};
use outrigger_server::idempotency::digest;
use outrigger_work::idempotency::{Condition, Receipt, Request};
use std::{convert::Infallible, sync::Arc, time::Duration};

/// The start, or the signal-with-start, of one request with a key.
#[derive(Debug)]
pub(crate) struct KeyedStart {
    space: Space,
    /// The key of its receipt.
    key: Bytes,
    lifetime: Duration,
    /// The id of its instance.
    pub(crate) id: String,
    /// Whether an earlier attempt has stored it.
    pub(crate) is_repeated: bool,
}

impl KeyedStart {
    /// For a `request` that names the instance `id`, or none if that is empty.
    pub(crate) async fn new(
        workflows: &Workflows,
        request: &Request,
        id: &str,
    ) -> Result<Arc<Self>, StoreFault> {
        let hub = workflows.hub();
        let name = hex::encode(&digest([&request.key[..]]));
        // Without an id, the key chooses the partition. It cannot be the id, since it may be used again when it has expired.
        let anchor = if id.is_empty() { name.as_str() } else { id };
        let mut start = Self {
            space: hub.space.clone(),
            key: RECEIPTS.key(&(hub.engine.clone(), anchor.to_owned(), name.clone())),
            lifetime: request.lifetime,
            id: id.to_owned(),
            is_repeated: false,
        };
        if let Some(earlier) = start.stored_id().await? {
            start.id = earlier;
            start.is_repeated = true;
        }

        let partition = Partition::of_instance(&hub.engine, anchor);
        while start.id.is_empty() {
            let candidate = hub.new_id();
            if Partition::of_instance(&hub.engine, &candidate) == partition {
                start.id = candidate;
            }
        }
        Ok(Arc::new(start))
    }

    /// What its commit has to add.
    pub(crate) fn receipt(self: &Arc<Self>) -> Receipt {
        Receipt::on_condition(Arc::<Self>::clone(self))
    }

    /// Whether it is known to be stored, by this attempt or another.
    pub(crate) async fn is_stored(&self) -> bool {
        self.stored_id().await.is_ok_and(|id| id.as_ref() == Some(&self.id))
    }

    async fn stored_id(&self) -> Result<Option<String>, StoreFault> {
        let stored = self.space.snapshot(Level::Linearizable).await?.get(&self.key).await?;
        let stored = stored.filter(|stored| self.is_live(stored));
        Ok(stored.map(|stored| RECEIPTS.decode(stored.bytes)).transpose()?)
    }

    /// A store hides only what had expired at its last commit.
    fn is_live(&self, stored: &Value) -> bool {
        stored.expires_at.is_none_or(|at| at > self.space.now())
    }
}

impl Condition for KeyedStart {
    fn add_to<'a>(&'a self, tx: &'a Tx) -> BoxFuture<'a, Result<bool, TransactError<Infallible>>> {
        Box::pin(async move {
            if tx.get_raw(&self.key).await?.is_some_and(|stored| self.is_live(&stored)) {
                return Ok(false);
            }
            let expires_at = Some(self.space.now().plus(self.lifetime));
            tx.write(Write::Put {
                key: self.key.clone(),
                value: self.id.encode_record(),
                expires_at,
            });
            Ok(true)
        })
    }
}
