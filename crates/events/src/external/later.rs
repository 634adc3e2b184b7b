//! Delayed messages for an external broker: they wait in the key space, and are published when they are due.
//!
//! The table and its order are those of our own topics (`crate::later`). What is due cannot move in one commit, so a process
//! first puts it off by [`LEASE`], which no other one can do at the same time, then publishes it, then deletes it. If it fails
//! in between, the message is due again and may be published twice.

use super::ExternalBroker;
use crate::{
    NewMessage,
    later::{PAUSE, due, read, wait_for_first},
    publish::put_off,
    tables::{LATER, Message},
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Wall, logical, within};
use outrigger_keyspace::{
    CommitError, Direction, Record, Space, StoreFault, TransactError, Tx, Write,
};
use std::{collections::BTreeMap, sync::Arc, time::Duration};

/// Most messages published at once.
const AT_ONCE: usize = 100;
/// For how long a process has what it is about to publish.
const LEASE: Duration = Duration::from_secs(30);
/// How long the system may take for it.
const PUBLISHED_WITHIN: Duration = Duration::from_secs(20);
const COMMIT_WITHIN: Duration = Duration::from_secs(5);

/// Messages with their topics, and until when this process has them.
type Leased = (Wall, Vec<(String, Message)>);

/// Where messages of one broker wait.
#[derive(Clone)]
pub(super) struct Waiting {
    pub(super) space: Space,
    /// No other broker's in this store.
    pub(super) name: Arc<str>,
}

impl Waiting {
    /// Keeps `messages`, each with its topic, until they are due.
    pub(super) async fn keep(&self, messages: Vec<(&str, NewMessage)>) -> Result<(), CommitError> {
        let world = &**self.space.world();
        let now = logical::stamp(world, world.wall());
        let keep = |(topic, message): (&str, NewMessage)| {
            let due = message.not_before.unwrap_or(now.wall());
            put_off(&self.name, topic, Message::new(message, now).encode_record(), due)
        };
        self.space.write(messages.into_iter().map(keep).collect()).await?;
        Ok(())
    }

    /// Publishes what is due until it is stopped.
    pub(super) async fn run(self, broker: Arc<dyn ExternalBroker>) {
        let world = Arc::clone(self.space.world());
        let mut changes = self.space.watch(LATER.range(&(self.name.to_string(),)));
        loop {
            let published = match wait_for_first(&self.space, &self.name, &mut changes).await {
                Ok(()) => self.publish(&*broker).await,
                Err(fault) => Err(fault),
            };
            if let Err(fault) = published {
                tracing::warn!(broker = %self.name, %fault, "messages that are due wait for their store");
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
            tracing::warn!(broker = %self.name, topic, failure, "messages that are due are tried again soon");
        }
        Ok(())
    }

    /// Puts off what is due, and answers until when.
    async fn lease(&self, tx: Tx) -> Result<Leased, TransactError<StoreFault>> {
        let now = self.space.world().wall();
        let until = now.plus(LEASE);
        let page = tx.scan(&due(&self.name, now), AT_ONCE, Direction::Forward).await?;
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
