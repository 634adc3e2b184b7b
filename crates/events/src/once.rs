//! Deduplication by message id (idempotent publish): within a time window a topic accepts one message per id, so a
//! publisher that got no answer can retry.
//!
//! The id is a key that expires, written by the commit that has the message. It tells where the message is, so the second
//! publish is answered as the first was. Publishes without ids read nothing, as before.

use crate::{
    broker::Shared,
    error::PublishError,
    message::Once,
    publish::Prepared,
    tables::{IDS, Published},
};
use futures_util::future::try_join_all;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Record, Stamp, StoreFault, TransactError, Tx, Write};
use std::collections::HashMap;

/// Where a message is.
#[derive(Clone, Copy)]
enum Place {
    /// Published before.
    Known(Stamp),
    /// So many stamped writes come before it in this commit.
    New(u16),
}

/// Publishes what is `prepared` for `topic`, but for messages whose ids it has seen; answers the places of all.
pub(crate) async fn publish(
    shared: &Shared,
    topic: &str,
    prepared: &Prepared,
    announce: bool,
    deadline: Deadline,
) -> Result<Vec<Stamp>, PublishError> {
    let body = |tx| write(shared, tx, topic, prepared, announce);
    let published = shared.space.transact(deadline, body).await;
    let (places, committed) = published.map_err(TransactError::into_error)?;
    let stamp = |place| match place {
        Place::Known(stamp) => stamp,
        Place::New(index) => committed.stamp(index),
    };
    Ok(places.into_iter().map(stamp).collect())
}

async fn write(
    shared: &Shared,
    tx: Tx,
    topic: &str,
    prepared: &Prepared,
    announce: bool,
) -> Result<Vec<Place>, TransactError<StoreFault>> {
    let key = |once: &Once| IDS.key(&(shared.name.to_string(), topic.to_owned(), once.id.clone()));
    let keys: Vec<_> = prepared.ids.iter().map(|once| once.as_ref().map(key)).collect();
    let known = keys.iter().map(async |key| match key {
        Some(key) => tx.get_raw(key).await,
        None => Ok(None),
    });
    let known = try_join_all(known).await?;
    let (mut places, mut writes) = (Vec::with_capacity(keys.len()), Vec::new());
    let mut seen = HashMap::new();
    for (((write, once), key), known) in
        prepared.writes.iter().zip(&prepared.ids).zip(keys).zip(known)
    {
        let index = u16::try_from(writes.len()).unwrap_or(u16::MAX);
        if let Some(known) = known {
            let Published { index } = Published::decode_record(known.bytes)?;
            let index = u16::try_from(index).unwrap_or(u16::MAX);
            places.push(Place::Known(Stamp { revision: known.revision, index }));
            continue;
        }
        if let (Some(once), Some(key)) = (once, key) {
            if let Some(first) = seen.get(&*once.id) {
                places.push(*first);
                continue;
            }
            seen.insert(&*once.id, Place::New(index));
            let value = Published { index: index.into() }.encode_record();
            let expires_at = Some(shared.space.now().plus(once.within));
            tx.write(Write::Put { key, value, expires_at });
        }
        places.push(Place::New(index));
        writes.push(write.clone());
    }
    if !writes.is_empty() {
        prepared.conclude(writes, announce).into_iter().for_each(|write| tx.write(write));
    }
    Ok(places)
}
