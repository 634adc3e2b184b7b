//! The options of a subscription.

use crate::{error::SubscribeError, names::check_name};
use outrigger_kernel::StorageName;
use outrigger_resilience::{Backoff, Matching, Retry};
use outrigger_resources::{consumer_id, spellings};
use std::{collections::BTreeMap, time::Duration};

/// The metadata entry by which a subscription says that it is no projection.
const PROJECTION: &str = "projection";

/// Whether `metadata` is that of a subscription that is no projection.
pub(crate) fn allows_skipping(metadata: &BTreeMap<String, String>) -> bool {
    metadata.iter().any(|(name, text)| {
        name.eq_ignore_ascii_case(PROJECTION) && spellings::switch(text) == Ok(false)
    })
}

/// The options of one consumer's subscription.
#[derive(Clone, Debug)]
pub struct SubscribeOptions {
    /// The topic.
    pub topic: String,
    /// The group. Consumers of one group share its messages; two groups each get every message.
    pub group: String,
    /// The consumer's in-flight limit; raised to at least 1, or to one whole batch.
    pub max_in_flight: u32,
    /// Several messages per delivery; `None` for one at a time.
    pub batch: Option<Batch>,
    /// The backoff and the retry limit for failed messages. `matching` is ignored: the consumer decides what is a
    /// failure.
    pub retry: Retry,
    /// The topic for messages that are given up; they are published in the commit that settles them.
    pub dead_letter_topic: Option<String>,
    /// How long the consumer may take for a verdict; by default [`crate::BrokerSettings::delivery_timeout`].
    pub delivery_timeout: Option<Duration>,
    /// Settings for the connector of another system's broker.
    pub metadata: BTreeMap<String, String>,
    /// The app under which the group's backlog and problems are shown.
    pub app: StorageName,
    /// What a rollout divides the messages by.
    pub instance_of: AppVersion,
}

/// One version of an app, as a rollout knows it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AppVersion {
    /// The app as `id.namespace`.
    pub address: String,
    /// The version that the instance runs.
    pub version: String,
}

impl SubscribeOptions {
    /// One message at a time, retried without limit with exponential backoff (100 ms to 1 min), no dead letters.
    #[must_use]
    pub fn new(topic: impl Into<String>, group: impl Into<String>) -> Self {
        let backoff = Backoff::exponential(Duration::from_millis(100), Duration::from_secs(60));
        Self {
            topic: topic.into(),
            group: group.into(),
            max_in_flight: 1,
            batch: None,
            retry: Retry { backoff, max_retries: None, matching: Matching::default() },
            dead_letter_topic: None,
            delivery_timeout: None,
            metadata: BTreeMap::new(),
            app: StorageName::default(),
            instance_of: AppVersion::default(),
        }
    }

    /// Lets the subscription give up events of streams like any others. Otherwise it is a projection, which retries them until
    /// they succeed or an operator [skips](crate::Broker::skip) them.
    #[must_use]
    pub fn skipping(mut self) -> Self {
        self.metadata.insert(PROJECTION.to_owned(), "false".to_owned());
        self
    }

    /// Whether it is [no projection](Self::skipping).
    pub(crate) fn may_skip(&self) -> bool {
        allows_skipping(&self.metadata)
    }

    /// Whether its group is that of one handler of the app, and not that of the component.
    pub(crate) fn has_consumer_id(&self) -> bool {
        matches!(consumer_id(&self.metadata), Ok(Some(_)))
    }

    /// Validates the names of the topic, the group and the dead-letter topic.
    pub(crate) fn check_names(&self) -> Result<(), SubscribeError> {
        check_name("topic", &self.topic)?;
        check_name("group", &self.group)?;
        if let Some(dead_letters) = &self.dead_letter_topic {
            check_name("topic", dead_letters)?;
            if *dead_letters == self.topic {
                return Err(SubscribeError::DeadLetterLoop(dead_letters.clone()));
            }
        }
        Ok(())
    }
}

/// Batching: a batch is delivered when it is full, or when its oldest message has waited long enough.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Batch {
    /// Most messages in a batch; at least 1.
    pub max_messages: u32,
    /// Longest wait of the oldest message for the batch to fill.
    pub max_wait: Duration,
}

/// The result of leaving a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Left {
    /// Messages still in flight when the grace period ended. They are redelivered, to other consumers or after a
    /// restart, without the attempt being counted.
    pub abandoned: usize,
    /// Whether all of the consumer's verdicts were committed.
    pub settled: bool,
}
