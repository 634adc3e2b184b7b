//! Publishing: appends messages to a topic in one commit.
//!
//! A publish reads only for message ids (`once.rs`), and when delayed messages are due (`later.rs`). The key of a message ends with the
//! stamp of its commit, which the engine fills in, and additions to the counter of published messages never conflict. So any number of
//! publishers can write to one topic, and another block can include the writes in its own commit.

mod once;
mod prepared;

pub(crate) use prepared::{PreparedPublish, PublishTime};

use crate::{
    claim_check::ClaimChecks,
    dispatchers::Dispatchers,
    error::PublishError,
    later::Delayed,
    message::NewMessage,
    names::check_name,
    tables::{Blob, Message, TopicKeys},
    topic_limits::{Admission, Patience, TopicLimits},
    writes::{append, count, exists, referrers, urgent},
};
use foldhash::fast::RandomState;
use outrigger_kernel::{Deadline, Mono, Wall, logical, within};
use outrigger_keyspace::{Committed, Record, Space, Stamp, Write};
use outrigger_work::idempotency::Receipt;
use parking_lot::Mutex;
use prepared::{is_simple, simple_writes};
use std::{
    collections::{BTreeMap, HashMap},
    sync::Arc,
};

/// Most topics in [`KnownTopics`]; beyond, it is cleared.
const KNOWN_TOPICS_MAX: usize = 10_000;

/// Publishes to the topics of one broker.
pub(crate) struct Publisher {
    space: Space,
    broker: Arc<str>,
    known_topics: KnownTopics,
    pub(crate) delayed: Delayed,
    claim_checks: Arc<ClaimChecks>,
    /// They know whether a topic has a subscription.
    dispatchers: Arc<Dispatchers>,
    pub(crate) limits: Arc<TopicLimits>,
}

impl Publisher {
    pub(crate) fn new(
        space: Space,
        broker: Arc<str>,
        claim_checks: Arc<ClaimChecks>,
        dispatchers: Arc<Dispatchers>,
        limits: Arc<TopicLimits>,
    ) -> Self {
        let delayed = Delayed::new(space.clone(), &broker);
        Self {
            space,
            broker,
            known_topics: KnownTopics::default(),
            delayed,
            claim_checks,
            dispatchers,
            limits,
        }
    }

    /// See [`crate::Broker::publish`]. An idempotency key, the `receipt`, is stored in the same commit. If that is taken, nothing is
    /// published.
    pub(crate) async fn publish(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        receipt: Option<&Receipt>,
        deadline: Deadline,
    ) -> Result<Vec<Stamp>, PublishError> {
        // First, so that a refused publish uploads no payload, and one that has waited gets the time of its commit.
        let _admission = if self.limits.may_apply_to(topic) {
            Box::pin(self.admit(topic, &messages, deadline)).await?
        } else {
            None
        };

        let message_count = u16::try_from(messages.len()).unwrap_or(u16::MAX);
        let dues = self.delayed.dues_with_keys(&messages);
        let mut prepared = self.prepare(topic, messages, deadline).await?;
        let announce = prepared.is_new_topic;
        if prepared.is_immediate() && !self.dispatchers.keeps(topic) {
            prepared.writes.clear();
        }
        if prepared.writes.is_empty() && receipt.is_none() {
            return Ok(Vec::new());
        }

        let places = if receipt.is_some() || prepared.ids.iter().any(Option::is_some) {
            // Boxed, like the other rare paths: the future of a publish is copied several times.
            Box::pin(once::publish(
                &self.space,
                &self.broker,
                topic,
                &prepared,
                receipt,
                announce,
                deadline,
            ))
            .await?
        } else {
            let writes = std::mem::take(&mut prepared.writes);
            let writes = prepared.finish_writes(writes, announce);
            let commit = self.commit(writes, deadline).await?;
            (0..message_count).map(|index| commit.stamp(index)).collect()
        };
        if announce && !places.is_empty() {
            self.known_topics.insert(topic, prepared.keys);
        }

        if !dues.is_empty() {
            Box::pin(self.delayed.settle(topic, dues)).await;
        }
        Ok(places)
    }

    /// Gets room for `messages` in a topic that may have a limit.
    async fn admit(
        &self,
        topic: &str,
        messages: &[NewMessage],
        deadline: Deadline,
    ) -> Result<Option<Admission>, PublishError> {
        let admitted = self.limits.admit(topic, messages, Patience::AsChosen, deadline).await;
        // A refusal would tell a publisher that retries that its messages are not in the topic.
        if matches!(admitted, Err(PublishError::TopicFull(_)))
            && once::are_all_known(&self.space, &self.broker, topic, messages, deadline).await?
        {
            return Ok(None);
        }
        admitted
    }

    /// The keys of `topic`, if publishing `message` at `now` only has to append it, as for most messages. Then
    /// [`Publisher::append`] does what [`Publisher::publish`] would, in fewer steps.
    pub(crate) fn keys_to_append(
        &self,
        topic: &str,
        message: &NewMessage,
        now: Wall,
    ) -> Option<Arc<TopicKeys>> {
        let only_appends = is_simple(message)
            && self.claim_checks.threshold_bytes().is_none_or(|bytes| message.data.len() <= bytes)
            && !self.delayed.may_overtake(std::slice::from_ref(message), now)
            && !self.limits.may_apply_to(topic)
            && self.dispatchers.keeps(topic);
        // The names of a known topic and of its broker have been checked.
        only_appends.then(|| self.known_topics.get(topic))?
    }

    /// Publishes a message for which [`Publisher::keys_to_append`] has returned `keys`.
    pub(crate) async fn append(
        &self,
        keys: &TopicKeys,
        message: NewMessage,
        now: Wall,
        deadline: Deadline,
    ) -> Result<(), PublishError> {
        let now = logical::stamp(&**self.space.world(), now);
        self.commit(simple_writes(keys, message, now)?, deadline).await.map(drop)
    }

    async fn commit(
        &self,
        writes: Vec<Write>,
        deadline: Deadline,
    ) -> Result<Committed, PublishError> {
        let commit = within(&**self.space.world(), deadline, self.space.write(writes)).await;
        Ok(commit.map_err(|elapsed| PublishError::Unknown(elapsed.to_string()))??)
    }

    /// See [`crate::Broker::plan`].
    pub(crate) async fn plan(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
    ) -> Result<Vec<Write>, PublishError> {
        let mut prepared = self.prepare(topic, messages, Deadline(Mono(u64::MAX))).await?;
        if prepared.is_immediate() && !self.dispatchers.keeps(topic) {
            return Ok(Vec::new());
        }
        let writes = std::mem::take(&mut prepared.writes);
        Ok(prepared.finish_writes(writes, prepared.is_new_topic))
    }

    /// Moves delayed messages into their topics when they are due, until it is stopped.
    pub(crate) async fn publish_delayed(self: Arc<Self>) {
        self.delayed.run(|batch| self.append_due(batch)).await;
    }

    /// The writes that append due messages to their topics.
    fn append_due(&self, batch: Vec<(String, Message)>) -> Vec<Write> {
        let world = &**self.space.world();
        let now = logical::stamp(world, world.wall());
        let mut topics = BTreeMap::new();
        let mut writes = Vec::new();
        for (topic, mut message) in
            batch.into_iter().filter(|(topic, _)| self.dispatchers.keeps(topic))
        {
            // The retention of a topic without groups counts from this time.
            message.published_at_ms = now.wall().0;
            message.published_count = u32::from(now.counter());
            let keys = || (TopicKeys::new(&self.broker, &topic), 0);
            let (keys, appended) = topics.entry(topic.clone()).or_insert_with(keys);
            *appended += 1;
            writes.push(append(keys, message.encode_record()));
            if message.urgent {
                writes.push(urgent(keys, 1));
            }
        }

        writes.extend(referrers(&writes));
        for (keys, appended) in topics.values() {
            writes.extend([count(keys, *appended), exists(keys)]);
        }
        writes
    }

    /// Encodes `messages` and uploads large payloads.
    async fn prepare(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        deadline: Deadline,
    ) -> Result<PreparedPublish, PublishError> {
        check_name("broker", &self.broker)?;
        let keys = self.known_topics.get(topic);
        let world = &**self.space.world();
        let mut threshold = self.claim_checks.threshold_bytes();
        if threshold.is_some_and(|bytes| messages.iter().any(|message| message.data.len() > bytes))
            && Box::pin(self.is_granted(topic, deadline)).await?
        {
            threshold = None;
        }

        let now = logical::stamp(world, world.wall());
        let delayed = &self.delayed;
        let is_behind = delayed.may_overtake(&messages, now.wall())
            && !Box::pin(delayed.catch_up(topic, &messages, now.wall())).await;
        let offload = |data: &[u8]| (data.len() > threshold?).then(|| Blob::new(world, data));
        let name = &self.broker;
        let prepared = PreparedPublish::new(
            name,
            topic,
            keys,
            messages,
            PublishTime { now, is_behind },
            offload,
        )?;
        if !prepared.uploads.is_empty() {
            Box::pin(self.claim_checks.upload(&prepared.uploads, deadline)).await?;
        }
        Ok(prepared)
    }

    async fn is_granted(&self, topic: &str, deadline: Deadline) -> Result<bool, PublishError> {
        let granted =
            within(&**self.space.world(), deadline, self.claim_checks.granted_topics()).await;
        let granted = granted.map_err(|late| PublishError::Unavailable(late.to_string()))??;
        Ok(granted.contains(topic))
    }
}

/// Cache of the keys of topics whose record is committed, so that a publish need not write it again.
#[derive(Default)]
struct KnownTopics(Mutex<HashMap<Box<str>, Arc<TopicKeys>, RandomState>>);

impl KnownTopics {
    fn get(&self, topic: &str) -> Option<Arc<TopicKeys>> {
        self.0.lock().get(topic).cloned()
    }

    fn insert(&self, topic: &str, keys: Arc<TopicKeys>) {
        let mut topics = self.0.lock();
        if topics.len() >= KNOWN_TOPICS_MAX {
            topics.clear();
        }
        topics.insert(topic.into(), keys);
    }
}
