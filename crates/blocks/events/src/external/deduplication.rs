//! Deduplication by message id for an external broker.
//!
//! The id and the message cannot share a commit, so the id is [reserved](Reservation) in our store while the message is
//! published.

use crate::{
    NewMessage, PublishError,
    limits::NAME_BYTES_MAX,
    tables::{IDS, Published},
};
use outrigger_kernel::Deadline;
use outrigger_keyspace::Space;
use outrigger_work::once::Reservation;
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};

/// How long a publish with ids may take.
const SENT_WITHIN: Duration = Duration::from_secs(30);
/// How long a reservation lasts: longer than its publish.
const LEASE: Duration = Duration::from_secs(35);
const RESERVED: Published = Published { index: 1 };
const CONFIRMED: Published = Published { index: 0 };

/// Calls `send` with the `messages` that are no duplicates.
pub(super) async fn send_new<F: Future<Output = Result<(), PublishError>>>(
    space: &Space,
    (broker, topic): (&str, &str),
    mut messages: Vec<NewMessage>,
    due: Deadline,
    send: impl FnOnce(Vec<NewMessage>, Deadline) -> F,
) -> Result<(), PublishError> {
    let key = |id: &str| IDS.key(&(broker.to_owned(), topic.to_owned(), id.to_owned()));
    let mut wanted = BTreeMap::new();
    for (index, message) in messages.iter().enumerate() {
        let Some(once) = &message.once else { continue };
        if once.id.len() > NAME_BYTES_MAX {
            return Err(PublishError::TooLong { what: "id", index, bytes: once.id.len() });
        }
        wanted.insert(key(&once.id), once.within);
    }
    let reserved = Reservation::take(space, &wanted, (&RESERVED, LEASE), due).await?;
    let mut seen = BTreeSet::new();
    messages.retain(|message| {
        let key = message.once.as_ref().map(|once| key(&once.id));
        key.is_none_or(|key| reserved.has(&key) && seen.insert(key))
    });
    let deadline = || Deadline::after(&**space.world(), SENT_WITHIN);
    let sent = send(messages, deadline()).await;
    let stored = match sent {
        Ok(()) => reserved.confirm(&CONFIRMED).await,
        Err(_) => reserved.release(deadline()).await,
    };
    if let Err(error) = stored {
        tracing::warn!(%error, "message ids were not stored: duplicates are possible");
    }
    sent
}
