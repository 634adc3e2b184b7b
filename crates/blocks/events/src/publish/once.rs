//! Deduplication by message id (idempotent publish): within a time window a topic accepts one message per id, so a
//! publisher that got no answer can retry.
//!
//! The id is an expiring key, written in the commit of the message. It records the message's position, so a duplicate
//! gets the same response as the original. Publishes without ids read nothing.

use super::prepared::PreparedPublish;
use crate::{
    error::PublishError,
    message::{NewMessage, Once},
    tables::{IDS, Published},
};
use futures_util::future::try_join_all;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, Space, Stamp, StoreFault, TransactError, Tx};
use outrigger_work::{
    idempotency::Receipt,
    once::{Remembered, recall, remember},
};
use std::collections::HashMap;

/// The position of a message.
#[derive(Clone, Copy)]
enum Position {
    /// Published before.
    Known(Stamp),
    /// Its index among the stamped writes of this commit.
    New(u16),
}

/// Publishes the `prepared` messages except duplicates, and returns the stamps of all.
pub(super) async fn publish(
    space: &Space,
    broker: &str,
    topic: &str,
    prepared: &PreparedPublish,
    receipt: Option<&Receipt>,
    announce: bool,
    deadline: Deadline,
) -> Result<Vec<Stamp>, PublishError> {
    let body = |tx: Tx| async move {
        match receipt {
            Some(receipt) if !receipt.add_to(&tx).await? => Ok(Vec::new()),
            _ => write(space, broker, tx, topic, prepared, announce).await,
        }
    };

    let published = space.transact(deadline, body).await;
    let (places, committed) = published.map_err(TransactError::into_error)?;
    let stamp = |place| match place {
        Position::Known(stamp) => stamp,
        Position::New(index) => committed.stamp(index),
    };
    Ok(places.into_iter().map(stamp).collect())
}

/// Whether each of `messages` has an id that `topic` has seen, so that publishing them appends nothing.
pub(super) async fn are_all_known(
    space: &Space,
    broker: &str,
    topic: &str,
    messages: &[NewMessage],
    deadline: Deadline,
) -> Result<bool, PublishError> {
    let mut keys = Vec::new();
    for message in messages {
        let Some(once) = &message.once else { return Ok(false) };
        keys.push(IDS.key(&(broker.to_owned(), topic.to_owned(), once.id.clone())));
    }

    let reading = async {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        Ok::<_, StoreFault>(snapshot.get_many(&keys).await?.iter().all(Option::is_some))
    };
    let are_known = within(&**space.world(), deadline, reading).await;
    Ok(are_known.map_err(|late| PublishError::Unavailable(late.to_string()))??)
}

async fn write(
    space: &Space,
    broker: &str,
    tx: Tx,
    topic: &str,
    prepared: &PreparedPublish,
    announce: bool,
) -> Result<Vec<Position>, TransactError<StoreFault>> {
    let key = |once: &Once| IDS.key(&(broker.to_owned(), topic.to_owned(), once.id.clone()));
    let keys: Vec<_> = prepared.ids.iter().map(|once| once.as_ref().map(key)).collect();
    let recalls = keys.iter().map(async |key| match key {
        Some(key) => recall::<Published, StoreFault>(&tx, key).await,
        None => Ok(None),
    });
    let recalled = try_join_all(recalls).await?;
    let mut places = Vec::with_capacity(keys.len());
    let mut writes = Vec::new();
    let mut seen = HashMap::new();
    for (((write, once), key), earlier) in
        prepared.writes.iter().zip(&prepared.ids).zip(keys).zip(recalled)
    {
        let index = u16::try_from(writes.len()).unwrap_or(u16::MAX);
        if let Some(Remembered { result: Published { index }, revision }) = earlier {
            let index = u16::try_from(index).unwrap_or(u16::MAX);
            places.push(Position::Known(Stamp { revision, index }));
            continue;
        }

        if let (Some(once), Some(key)) = (once, key) {
            if let Some(first) = seen.get(&*once.id) {
                places.push(*first);
                continue;
            }
            seen.insert(&*once.id, Position::New(index));
            tx.write(remember(space, key, &Published { index: index.into() }, once.within));
        }
        places.push(Position::New(index));
        writes.push(write.clone());
    }

    if !writes.is_empty() {
        prepared.finish_writes(writes, announce).into_iter().for_each(|write| tx.write(write));
    }
    Ok(places)
}
