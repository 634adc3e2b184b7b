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
use std::{collections::BTreeMap, time::Duration};

/// How long a publish with ids may take.
const SENT_WITHIN: Duration = Duration::from_secs(30);
/// How long a reservation lasts: longer than its publish.
const LEASE: Duration = Duration::from_secs(35);
const RESERVED: Published = Published { index: 1 };
const CONFIRMED: Published = Published { index: 0 };

/// Calls `send` with the `messages` that are no duplicates, and remembers the ids of those that it has published.
pub(super) async fn send_new<F: Future<Output = Result<(), PublishError>>>(
    space: &Space,
    (broker, topic): (&str, &str),
    messages: Vec<NewMessage>,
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
    let mut reserved = Reservation::take(space, &wanted, (&RESERVED, LEASE), due).await?;

    // For each message, the place among the new ones of that which it is or repeats; `None` if it was published before.
    let mut places = Vec::new();
    let mut new = Vec::new();
    let mut place_of = BTreeMap::new();
    for message in messages {
        let place = match message.once.as_ref().map(|once| key(&once.id)) {
            Some(key) => reserved.has(&key).then(|| *place_of.entry(key).or_insert(new.len())),
            None => Some(new.len()),
        };
        if place == Some(new.len()) {
            new.push(message);
        }
        places.push(place);
    }

    let count = new.len();
    let deadline = || Deadline::after(&**space.world(), SENT_WITHIN);
    let sent = PublishError::each(send(new, deadline()).await, count);
    let failed = reserved.split_off(|key| place_of.get(key).is_none_or(|at| sent[*at].is_err()));
    let confirmed = reserved.confirm(&CONFIRMED).await;
    if let Err(error) = failed.release(deadline()).await.and(confirmed) {
        tracing::warn!(%error, "message ids were not stored: duplicates are possible");
    }
    let result = |place: Option<usize>| place.map_or(Ok(()), |at| sent[at].clone());
    PublishError::of_each(places.into_iter().map(result).collect())
}
