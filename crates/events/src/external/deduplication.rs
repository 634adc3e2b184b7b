//! Deduplication by message id for an external broker.
//!
//! The id and the message cannot share a commit. So an id is reserved in our store, the message is published, and then the id is
//! confirmed, or released if the publish failed. A duplicate waits while its id is reserved. A reservation expires, so a crash
//! in between can cause a duplicate but never a loss.

use crate::{
    NewMessage, PublishError,
    limits::NAME_BYTES_MAX,
    tables::{IDS, Published},
};
use bytes::Bytes;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{Record, Space, StoreFault, TransactError, Tx, Write};
use std::{collections::BTreeMap, time::Duration};

/// How long a reservation lasts, and so how long a publish with ids may take.
pub(super) const LEASE: Duration = Duration::from_secs(35);
/// How often a duplicate checks whether its id is still reserved.
const POLL: Duration = Duration::from_millis(50);
const RESERVED: Published = Published { index: 1 };
const CONFIRMED: Published = Published { index: 0 };

/// Reserved ids: the key of each, and its deduplication window.
pub(super) struct Reservation(BTreeMap<Bytes, Duration>);

impl Reservation {
    /// Reserves the ids of `messages`, and removes the duplicates from them.
    pub(super) async fn take(
        space: &Space,
        (broker, topic): (&str, &str),
        messages: &mut Vec<NewMessage>,
        due: Deadline,
    ) -> Result<Self, PublishError> {
        let key = |id: &str| IDS.key(&(broker.to_owned(), topic.to_owned(), id.to_owned()));
        let mut wanted = BTreeMap::new();
        for (index, message) in messages.iter().enumerate() {
            let Some(once) = &message.once else { continue };
            if once.id.len() > NAME_BYTES_MAX {
                return Err(PublishError::TooLong { what: "id", index, bytes: once.id.len() });
            }
            wanted.insert(key(&once.id), once.within);
        }
        let reserved = loop {
            let reserving = space.transact(due, |tx| reserve(space, tx, &wanted)).await;
            match reserving.map_err(TransactError::into_error)?.0 {
                Some(reserved) => break reserved,
                None if due.expired(space.world().mono()) => return Err(StoreFault::Elapsed.into()),
                None => space.world().sleep(POLL).await,
            }
        };
        let mut unused = reserved.clone();
        messages.retain(|message| {
            message.once.as_ref().is_none_or(|once| unused.remove(&key(&once.id)).is_some())
        });
        Ok(Self(reserved))
    }

    /// Confirms the ids if their messages were published, and releases them otherwise.
    pub(super) async fn finish(self, space: &Space, is_published: bool) {
        let write = |(key, window)| {
            if is_published { put(space, key, CONFIRMED, window) } else { Write::Delete { key } }
        };
        if !self.0.is_empty()
            && let Err(error) = space.write(self.0.into_iter().map(write).collect()).await
        {
            tracing::warn!(%error, "message ids were not stored: duplicates are possible");
        }
    }
}

/// Reserves the ids that are new; `None` if another publish has reserved one.
async fn reserve(
    space: &Space,
    tx: Tx,
    wanted: &BTreeMap<Bytes, Duration>,
) -> Result<Option<BTreeMap<Bytes, Duration>>, TransactError<StoreFault>> {
    let mut new = BTreeMap::new();
    for (key, window) in wanted {
        let known = tx.get_raw(key).await?;
        match known.map(|known| Published::decode_record(known.bytes)).transpose()? {
            Some(RESERVED) => return Ok(None),
            Some(_) => {}
            None => drop(new.insert(key.clone(), *window)),
        }
    }
    tx.relaxed();
    new.keys().for_each(|key| tx.write(put(space, key.clone(), RESERVED, LEASE)));
    Ok(Some(new))
}

fn put(space: &Space, key: Bytes, state: Published, lifetime: Duration) -> Write {
    Write::Put { key, value: state.encode_record(), expires_at: Some(space.now().plus(lifetime)) }
}
