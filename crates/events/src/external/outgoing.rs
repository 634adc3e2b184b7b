//! Delayed messages for an external broker: they wait in the key space, and are published when they are due.
//!
//! They use the table of the embedded broker's delayed messages (`crate::later`). A due message cannot move in one
//! commit, so a process first postpones it by [`LEASE`], in a transaction that excludes other processes, then publishes
//! it, then deletes it. After a failure in between, the message is due again and may be published twice.

use super::ExternalBroker;
use crate::{
    NewMessage,
    later::{PAUSE, due, read, wait_for_first},
    publish::store_delayed,
    tables::{LATER, Message},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall, logical, within};
use outrigger_keyspace::{
    CommitError, Direction, Record, Space, StoreFault, TransactError, Tx, Write,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Most messages published at once.
const BATCH: usize = 100;
/// How long a process owns the messages that it is about to publish.
const LEASE: Duration = Duration::from_secs(30);
/// The timeout of a publish.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(20);
const COMMIT_WITHIN: Duration = Duration::from_secs(5);

/// The end of the lease, and the leased messages with their topics.
type Leased = (Wall, Vec<(String, Message)>);

/// The delayed messages of one broker.
#[derive(Clone)]
pub(super) struct DelayedMessages {
    pub(super) space: Space,
    /// The broker's name, unique in this store.
    pub(super) name: Arc<str>,
}

impl DelayedMessages {
    /// Keeps `messages`, each with its topic, until they are due.
    pub(super) async fn keep(&self, messages: Vec<(&str, NewMessage)>) -> Result<(), CommitError> {
        let world = &**self.space.world();
        let now = logical::stamp(world, world.wall());
        let keep = |(topic, message): (&str, NewMessage)| {
            let due = message.not_before.unwrap_or(now.wall());
            store_delayed(&self.name, topic, Message::new(message, now).encode_record(), due)
        };
        self.space.write(messages.into_iter().map(keep).collect()).await?;
        Ok(())
    }

    /// Publishes due messages until it is stopped.
    pub(super) async fn run(self, broker: Arc<dyn ExternalBroker>) {
        let world = Arc::clone(self.space.world());
        let mut changes = self.space.watch(LATER.range(&(self.name.to_string(),)));
        loop {
            let published = match wait_for_first(&self.space, &self.name, &mut changes).await {
                Ok(()) => self.publish(&*broker).await,
                Err(fault) => Err(fault),
            };
            if let Err(fault) = published {
                tracing::warn!(broker = %self.name, %fault, "delayed messages are due, but their store failed; retrying");
                world.sleep(PAUSE).await;
            }
        }
    }

    async fn publish(&self, broker: &dyn ExternalBroker) -> Result<(), StoreFault> {
        let world = &**self.space.world();
        let deadline = Deadline::after(world, COMMIT_WITHIN);
        let leased = self.space.transact(deadline, |tx| self.lease(tx)).await;
        let ((until, messages), committed) = leased.map_err(TransactError::into_error)?;
        let mut topics = BTreeMap::<String, (Vec<NewMessage>, Vec<Write>)>::new();
        for (index, (topic, message)) in (0..).zip(messages) {
            let key = LATER.key(&(self.name.to_string(), until.0, committed.stamp(index)));
            let (new, done) = topics.entry(topic).or_default();
            new.push(message.into());
            done.push(Write::Delete { key });
        }
        for (topic, (messages, done)) in topics {
            let due = Deadline::after(world, PUBLISHED_WITHIN);
            let answer = within(world, due, broker.publish(&topic, messages, due)).await;
            let failure = match answer {
                Ok(Ok(())) => {
                    self.space.write_making_room(done).await?;
                    continue;
                }
                Ok(Err(error)) => error.to_string(),
                Err(elapsed) => elapsed.to_string(),
            };
            tracing::warn!(broker = %self.name, topic, failure, "delayed messages could not be published; retrying soon");
        }
        Ok(())
    }

    /// Leases the due messages by postponing them.
    async fn lease(&self, tx: Tx) -> Result<Leased, TransactError<StoreFault>> {
        let now = self.space.world().wall();
        let until = now.plus(LEASE);
        let page = tx.scan(&due(&self.name, now), BATCH, Direction::Forward).await?;
        let mut leased = Vec::with_capacity(page.entries.len());
        for entry in page.entries {
            tx.write(Write::Delete { key: entry.key });
            let Some(message) = read(&self.name, entry.value.bytes.clone()) else { continue };
            leased.push(message);
            tx.write(Write::PutStamped {
                prefix: LATER.start_with(&(self.name.to_string(), until.0)),
                suffix: Bytes::new(),
                value: entry.value.bytes,
                expires_at: None,
            });
        }
        Ok((until, leased))
    }
}
