//! Topics that are kept for ever, as the log of another block that refers to their messages by stamp.

use crate::{
    broker::Broker,
    consumer::Delivery,
    error::PublishError,
    groups::parked::remove_parked,
    message::NewMessage,
    publish::{PreparedPublish, PublishTime},
    tables::{
        ATTEMPTS, Cursor, GROUPS, GroupKeys, KEPT_TOPICS, Message, Topic, TopicKeys, stamped,
        unpack,
    },
};
use bytes::Bytes;
use outrigger_kernel::{Deadline, Mono, Wall, logical, within};
use outrigger_keyspace::{KeyRange, Level, Record, Snapshot, Stamp, StoreFault, Write};
use outrigger_work::Scan;
use std::sync::Arc;

/// How far a consumer group has come with a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Handling {
    /// There is no such group.
    NoGroup,
    /// It has not handled the message yet.
    Behind,
    /// It has failed at the message, and will try again.
    Failing,
    /// It has acknowledged the message, or an operator has skipped it.
    Done,
}

impl Broker {
    /// Like [`Broker::plan`], for messages that are neither delayed nor offloaded. With `marks`, the commit also has every runtime
    /// keep the topic for ever; the first commit must.
    ///
    /// # Errors
    /// See [`PublishError`].
    pub fn plan_kept(
        &self,
        topic: &str,
        messages: Vec<NewMessage>,
        marks: bool,
    ) -> Result<Vec<Write>, PublishError> {
        let world = &**self.space().world();
        let plain =
            |message| NewMessage { expires_at: None, not_before: None, once: None, ..message };
        let messages = messages.into_iter().map(plain).collect();
        let now = logical::stamp(world, world.wall());
        let mut prepared = PreparedPublish::new(
            self.name(),
            topic,
            None,
            messages,
            PublishTime { now, is_behind: false },
            |_| None,
        )?;

        let writes = std::mem::take(&mut prepared.writes);
        let mut writes = prepared.finish_writes(writes, marks);
        if marks {
            let key = KEPT_TOPICS.key(&(self.name().to_owned(), topic.to_owned()));
            writes.push(Write::Put { key, value: Topic {}.encode_record(), expires_at: None });
        }
        Ok(writes)
    }

    /// The topics that are kept for ever.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn kept_topics(&self) -> Result<Vec<String>, StoreFault> {
        Ok(self.kept.read().await?.into_iter().collect())
    }

    /// The messages with these stamps.
    ///
    /// # Errors
    /// When the store cannot be read, or one of them is missing.
    pub async fn read_kept(
        &self,
        snapshot: &dyn Snapshot,
        topic: &str,
        stamps: &[Stamp],
    ) -> Result<Vec<Delivery>, StoreFault> {
        let prefix = TopicKeys::new(self.name(), topic).messages;
        let topic = Arc::from(topic);
        let keys: Vec<_> = stamps.iter().map(|stamp| stamped(&prefix, *stamp)).collect();
        let read = |(stamp, value): (&Stamp, Option<outrigger_keyspace::Value>)| {
            let missing = || {
                StoreFault::Damaged(format!(
                    "the event {} of {topic} is missing",
                    crate::tables::id(*stamp)
                ))
            };
            let message = Message::decode_record(
                value.filter(|value| !value.bytes.is_empty()).ok_or_else(missing)?.bytes,
            )?;
            Ok(Delivery::of(message, &topic, *stamp, 1, Wall(0), Deadline(Mono(u64::MAX))))
        };
        stamps.iter().zip(snapshot.get_many(&keys).await?).map(read).collect()
    }

    /// The writes that empty the messages with these stamps, so that consumers skip them.
    #[must_use]
    pub fn plan_erasure(&self, topic: &str, stamps: impl Iterator<Item = Stamp>) -> Vec<Write> {
        let prefix = TopicKeys::new(self.name(), topic).messages;
        stamps
            .map(|stamp| Write::Put {
                key: stamped(&prefix, stamp),
                value: Bytes::new(),
                expires_at: None,
            })
            .collect()
    }

    /// Erases the copies that consumer groups keep of the messages with this `key` at which they have failed, before `end`.
    /// Those groups are read again, so that they forget what waits behind these messages.
    ///
    /// # Errors
    /// When the store fails.
    pub async fn erase_failed(&self, topic: &str, key: &str, end: Stamp) -> Result<(), StoreFault> {
        let snapshot = self.space().snapshot(Level::Linearizable).await?;
        let groups = Scan::new(&*snapshot, &GROUPS, TopicKeys::new(self.name(), topic).groups)
            .rows()
            .await?;
        for group in groups {
            let keys = GroupKeys::new(self.name(), topic, &group.key.2);
            let earlier = KeyRange::new(keys.attempts.clone(), stamped(&keys.attempts, end));
            // Until it has ended, the group's dispatcher may park more of them.
            while remove_parked(self.space(), &keys, earlier.clone(), |_, attempts| {
                attempts.key == key
            })
            .await?
            {}
        }
        Ok(())
    }

    /// Waits until `group` is done with the message `stamp`, or until `deadline`. Returns how far it has come.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn wait_for_group(
        &self,
        (topic, group): (&str, &str),
        stamp: Stamp,
        deadline: Deadline,
    ) -> Result<Handling, StoreFault> {
        let space = self.space();
        let keys = GroupKeys::new(self.name(), topic, group);
        let wanted = [keys.cursor, stamped(&keys.attempts, stamp)];
        let [mut moves, mut retries] = wanted.clone().map(|key| space.watch(KeyRange::prefix(key)));
        loop {
            let mut values = space.snapshot(Level::Linearizable).await?.get_many(&wanted).await?;
            let handling = match (values.pop().flatten(), values.pop().flatten()) {
                (_, None) => Handling::NoGroup,
                (Some(parked), _) if ATTEMPTS.decode(parked.bytes.clone())?.is_spilled() => {
                    Handling::Behind
                }
                (Some(_), _) => Handling::Failing,
                (None, Some(cursor)) => {
                    let Cursor { floor, runs, .. } = Cursor::decode_record(cursor.bytes)?;
                    let is_in_run = unpack(floor.into(), &runs)?
                        .iter()
                        .any(|run| (run.first..=run.last).contains(&stamp));
                    if is_in_run || stamp <= floor.into() {
                        return Ok(Handling::Done);
                    } else {
                        Handling::Behind
                    }
                }
            };

            let changed = async {
                tokio::select! {
                    biased;
                    _ = moves.changed() => {}
                    _ = retries.changed() => {}
                }
            };
            if deadline.expired(space.world().mono())
                || within(&**space.world(), deadline, changed).await.is_err()
            {
                return Ok(handling);
            }
        }
    }
}
