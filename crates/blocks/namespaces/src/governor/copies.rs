//! Granted topics: the copies of an event are added to the commit that publishes it, so there is no relay that could lag or fail.
//!
//! A receiver must not be able to stop the sender. A copy that cannot be stored is therefore left out, and counted in the same commit.

use super::{Governor, Origin, added_bytes};
use crate::{
    NamespaceError,
    follower::{GrantedTopic, Known},
    tables::{MISSED, prefix_of, split_key},
};
use bytes::Bytes;
use outrigger_events::TopicLog;
use outrigger_keyspace::{CommitError, Transaction, Write};
use std::collections::BTreeMap;

impl Governor {
    /// The copies come last, so the stamps of the other writes stay as their sender expects them.
    pub(super) async fn add_copies(
        &self,
        known: &Known,
        transaction: &mut Transaction,
        origin: Origin,
    ) -> Result<(), CommitError> {
        let mut events = BTreeMap::<&Bytes, Vec<Bytes>>::new();
        for write in &transaction.writes {
            if let Write::PutStamped { prefix, value, .. } = write
                && let Some((start, _)) = known.topics.get_key_value(prefix)
            {
                events.entry(start).or_default().push(value.clone());
            } else if let Write::Put { key, .. } = write
                && let Some(topic) = known.never_streams.get(key)
            {
                return Err(NamespaceError::ReceivesStreams(topic.clone()).into_refusal());
            } else if origin == Origin::Request
                && let Some(start) = destination_of_delayed_claim_check(write)
                && let Some(topic) = known.topics.get(&start)
            {
                // When the event is due, there is no publisher left to tell.
                return Err(NamespaceError::ClaimCheck(topic.name.clone()).into_refusal());
            }
        }
        for (start, mut events) in events {
            let topic = &known.topics[start];
            let published = events.len();
            events.retain(TopicLog::can_copy);
            if events.len() < published && origin == Origin::Request {
                return Err(NamespaceError::ClaimCheck(topic.name.clone()).into_refusal());
            }
            for &range in &topic.receivers {
                let copied = if self.has_room(known, range).await { &events[..] } else { &[] };
                let writes = writes_in(range, topic, copied, published - copied.len());
                if known.namespace_of(range).is_some() {
                    self.account(range).meter.note(added_bytes(&writes));
                }
                transaction.writes.extend(writes);
            }
        }
        Ok(())
    }

    /// Copies may use half of the reserve. The rest is needed to handle them.
    async fn has_room(&self, known: &Known, range: u32) -> bool {
        let Some(quota) = known.namespace_of(range).and_then(|(_, it)| it.bytes_max) else {
            return true;
        };
        let limit = quota.saturating_add(super::reserve(quota) / 2);
        self.account(range).meter.bytes_against(limit).await < limit
    }
}

/// Whether `write`, which is to the common range, matters if its topic is granted.
pub(super) fn concerns_grants(write: &Write) -> bool {
    TopicLog::is_append(write) || destination_of_delayed_claim_check(write).is_some()
}

/// What the keys of its topic begin with, if `write` stores a delayed event that has a claim check.
fn destination_of_delayed_claim_check(write: &Write) -> Option<Bytes> {
    let Write::PutStamped { prefix, value, .. } = write else { return None };
    let (range, key) = split_key(prefix);
    let log = TopicLog::of_delayed_claim_check(key, value)?;
    Some([&prefix_of(range)[..], log.start()].concat().into())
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
