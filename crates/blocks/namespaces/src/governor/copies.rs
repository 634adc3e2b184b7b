//! Granted topics: the copies of an event are added to the commit that publishes it, so there is no relay that could lag or fail.
//!
//! A receiver must not be able to stop the sender. A copy that cannot be stored is therefore left out, and counted in the same commit.
//! Brokers use no claim check for a granted topic, so an event has one only if its publisher did not know of the grant.

use super::{Governor, Origin, added_bytes};
use crate::{
    NamespaceError,
    follower::{CatalogIndex, GrantedTopic},
    tables::{MISSED, prefix_of, split_key},
};
use bytes::Bytes;
use outrigger_events::TopicLog;
use outrigger_keyspace::{CommitError, Transaction, Write, limits::TRANSACTION_BYTES_MAX};
use std::collections::BTreeMap;

/// The size of a commit with its copies. The rest of the store's limit is for their keys.
const WITH_COPIES_BYTES_MAX: usize = TRANSACTION_BYTES_MAX - (1 << 20);

impl Governor {
    /// The copies come last, so the stamps of the other writes stay as their sender expects them.
    pub(super) async fn add_copies(
        &self,
        index: &CatalogIndex,
        transaction: &mut Transaction,
        origin: Origin,
    ) -> Result<(), CommitError> {
        let mut events = BTreeMap::<&Bytes, Vec<Bytes>>::new();
        for write in &transaction.writes {
            if let Write::PutStamped { prefix, value, .. } = write
                && let Some((start, _)) = index.topics.get_key_value(prefix)
            {
                events.entry(start).or_default().push(value.clone());
            } else if let Write::Put { key, .. } = write
                && let Some(topic) = index.never_streams.get(key)
            {
                return Err(NamespaceError::ReceivesStreams(topic.clone()).into_refusal());
            } else if origin == Origin::Request
                && let Some(delayed) = DelayedEvent::of(write)
                && let Some(topic) = index.topics.get(&delayed.start)
            {
                // When the event is due, there is no publisher left to tell.
                delayed.check(topic)?;
            }
        }

        let mut room =
            (WITH_COPIES_BYTES_MAX as u64).saturating_sub(added_bytes(&transaction.writes));
        for (start, mut events) in events {
            let topic = &index.topics[start];
            let published = events.len();
            events.retain(TopicLog::can_copy);
            if events.len() < published && origin == Origin::Request {
                return Err(NamespaceError::ClaimCheck(topic.name.clone()).into_refusal());
            }
            for event in &mut events {
                *event = TopicLog::sent_by(event, &topic.sender);
            }

            retain_fitting(&mut events, topic.receivers.len(), &mut room);
            if events.len() < published && origin == Origin::Request {
                return Err(no_room_for_copies(topic));
            }
            for &range in &topic.receivers {
                let copied = if self.has_room(index, range).await { &events[..] } else { &[] };
                let writes = writes_in(range, topic, copied, published - copied.len());
                if index.namespace_of(range).is_some() {
                    self.account(range).meter.note(added_bytes(&writes));
                }
                transaction.writes.extend(writes);
            }
        }
        Ok(())
    }

    /// Copies may use half of the reserve. The rest is needed to handle them.
    async fn has_room(&self, index: &CatalogIndex, range: u32) -> bool {
        let Some(quota) = index.namespace_of(range).and_then(|(_, namespace)| namespace.bytes_max)
        else {
            return true;
        };
        let limit = quota.saturating_add(super::reserve(quota) / 2);
        self.account(range).meter.bytes_against(limit).await < limit
    }
}

/// Whether `write`, which is to the common range, matters if its topic is granted.
pub(super) fn concerns_grants(write: &Write) -> bool {
    TopicLog::is_append(write) || DelayedEvent::of(write).is_some()
}

/// Keeps the `events` whose copies fit into the `room` that the commit has left. A commit that is too large would be retried for ever.
fn retain_fitting(events: &mut Vec<Bytes>, receivers: usize, room: &mut u64) {
    events.retain(|event| {
        let rest = room.checked_sub((event.len() * receivers) as u64);
        *room = rest.unwrap_or(*room);
        rest.is_some()
    });
}

fn no_room_for_copies(topic: &GrantedTopic) -> CommitError {
    CommitError::Unavailable(format!("{} {}", topic.name, TopicLog::NO_ROOM_FOR_COPIES))
}

/// An event that is stored until it is due.
struct DelayedEvent {
    /// What the keys of its topic begin with.
    start: Bytes,
    bytes: usize,
    has_claim_check: bool,
}

impl DelayedEvent {
    fn of(write: &Write) -> Option<Self> {
        let Write::PutStamped { prefix, value, .. } = write else { return None };
        let (range, key) = split_key(prefix);
        let log = TopicLog::of_delayed(key, value)?;
        Some(Self {
            start: [&prefix_of(range)[..], log.start()].concat().into(),
            bytes: value.len(),
            has_claim_check: TopicLog::of_delayed_claim_check(key, value).is_some(),
        })
    }

    /// Fails if the receivers of `topic` could not get it.
    fn check(&self, topic: &GrantedTopic) -> Result<(), CommitError> {
        if self.has_claim_check {
            return Err(NamespaceError::ClaimCheck(topic.name.clone()).into_refusal());
        }
        if self.bytes * (topic.receivers.len() + 1) > WITH_COPIES_BYTES_MAX {
            return Err(no_room_for_copies(topic));
        }
        Ok(())
    }
}

fn writes_in(range: u32, topic: &GrantedTopic, copied: &[Bytes], missed: usize) -> Vec<Write> {
    let mut writes = topic.log.copies(copied);
    if missed > 0 {
        let delta = i64::try_from(missed).unwrap_or(i64::MAX);
        writes.push(Write::Add { key: MISSED.key(&(topic.name.clone(),)), delta });
    }
    let prefix = prefix_of(range);
    writes.iter_mut().for_each(|write| write.add_prefix(&prefix));
    writes
}
