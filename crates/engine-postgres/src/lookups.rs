//! [`Lookups`]: the reads of single keys in one transaction. Those that queue up during one query go into the next.
//!
//! The server parses and plans every query, which costs it far more than finding a few more keys.

use crate::error::ReadFailure;
use bytes::Bytes;
use outrigger_kernel::World;
use std::collections::{BTreeSet, HashMap};
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::Row;

/// The most lookups in one query. As many can wait for the next; further callers wait for room.
const BATCH_MAX: usize = 256;

type Found = Result<Vec<Row>, ReadFailure>;

struct Lookup {
    keys: Vec<Bytes>,
    reply: oneshot::Sender<Found>,
}

pub(crate) struct Lookups(mpsc::Sender<Lookup>);

impl Lookups {
    /// `fetch` returns the rows at some keys. It runs in a task of its own, so that no caller depends on another being polled.
    /// The task ends when this is dropped.
    pub(crate) fn start<F>(
        world: &dyn World,
        fetch: impl Fn(Vec<Bytes>) -> F + Send + 'static,
    ) -> Self
    where
        F: Future<Output = Found> + Send,
    {
        let (sender, mut receiver) = mpsc::channel::<Lookup>(BATCH_MAX);
        let serve = async move {
            let mut batch = Vec::new();
            while receiver.recv_many(&mut batch, BATCH_MAX).await > 0 {
                let keys = BTreeSet::from_iter(batch.iter().flat_map(|lookup| &lookup.keys));
                let found = fetch(keys.into_iter().cloned().collect()).await;
                respond(batch.drain(..), &found);
            }
        };
        drop(world.spawn("PostgreSQL lookups", Box::pin(serve)));
        Self(sender)
    }

    /// The rows at `keys`.
    pub(crate) async fn find(&self, keys: &[Bytes]) -> Found {
        let (reply, response) = oneshot::channel();
        drop(self.0.send(Lookup { keys: keys.to_vec(), reply }).await);
        response.await.unwrap_or(Err(ReadFailure::Ended))
    }
}

/// Gives each lookup its own rows.
fn respond(batch: impl Iterator<Item = Lookup>, found: &Found) {
    let by_key: Result<HashMap<&[u8], &Row>, _> =
        found.as_ref().map(|rows| rows.iter().map(|row| (row.get(0), row)).collect());
    for Lookup { keys, reply } in batch {
        let own = match &by_key {
            Ok(by_key) => {
                Ok(keys.iter().filter_map(|key| by_key.get(&key[..]).copied()).cloned().collect())
            }
            Err(failure) => Err(ReadFailure::clone(failure)),
        };
        drop(reply.send(own));
    }
}
