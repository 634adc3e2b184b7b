//! [`Lookups`]: the reads of a few keys each in one transaction. Those that queue up together go into one query.
//!
//! A query costs the server far more than finding a few more keys.

use crate::error::ReadFailure;
use bytes::Bytes;
use futures_util::{StreamExt, stream};
use outrigger_kernel::World;
use std::collections::{BTreeSet, HashMap};
use tokio::sync::{mpsc, oneshot};
use tokio_postgres::Row;

/// The most lookups in one query. As many can wait for the next; further callers wait for room.
const BATCH_MAX: usize = 256;
/// How many queries are sent without waiting for a response. With one, a lookup at a distant server could take two round trips.
const PIPELINED_MAX: usize = 4;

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
        F: Future<Output = Found> + Send + 'static,
    {
        let (sender, receiver) = mpsc::channel(BATCH_MAX);
        let batches = stream::unfold(receiver, async |mut receiver| {
            Some((next_batch(&mut receiver).await?, receiver))
        });
        let serve = batches.for_each_concurrent(PIPELINED_MAX, move |batch| {
            let keys = BTreeSet::from_iter(batch.iter().flat_map(|lookup| &lookup.keys));
            let fetching = fetch(keys.into_iter().cloned().collect());
            async move { respond(batch, &fetching.await) }
        });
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

/// `None` when no more lookups can come.
async fn next_batch(receiver: &mut mpsc::Receiver<Lookup>) -> Option<Vec<Lookup>> {
    let mut batch = vec![receiver.recv().await?];
    // The scheduler runs this task next, before the other readers that the same commit or response has woken.
    tokio::task::yield_now().await;
    batch.extend(std::iter::from_fn(|| receiver.try_recv().ok()).take(BATCH_MAX - 1));
    Some(batch)
}

/// Gives each lookup its own rows.
fn respond(batch: Vec<Lookup>, found: &Found) {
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
