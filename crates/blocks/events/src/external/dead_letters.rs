//! Listing and redriving the dead letters of an external broker.
//!
//! Such systems cannot search a topic or delete from it, so an embedded topic keeps a copy of each dead letter
//! (`relay/copies.rs`). A redrive
//! publishes the message to its original topic, marked for the group that gave it up, and then discards the copy. A
//! message that is delayed, or that the broker cannot take for the moment, waits in our store; one that it refuses stays a
//! dead letter.
//!
//! Every other group skips that message, and few systems can tell whether a group will ever read again. So a dead letter is
//! redriven only for a group that this runtime serves.

use super::any::AnyBroker;
use crate::{
    admin::dead_letters::{
        DeadLetter, DeadLetterAction, DeadLetterError, DeadLetterPage, Filter, Moved,
    },
    broker::Broker,
    connector::ExternalBroker,
    dead_letter::{KEY, Notes, REDRIVE_GROUP, without_expiration},
    error::{PublishError, StoreError},
    message::NewMessage,
    relay::{REFUSED, forward},
};
use outrigger_kernel::{Deadline, World, within};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// How long a redrive begins publishes. What is left then waits in the store.
const REDRIVEN_WITHIN: Duration = Duration::from_secs(5);
/// The timeout of each of those.
const PUBLISH_TIMEOUT: Duration = Duration::from_secs(20);

/// Fails if one of `letters` comes from a compacted topic.
async fn refuse_compacted(
    broker: &dyn ExternalBroker,
    letters: &[DeadLetter],
) -> Result<(), DeadLetterError> {
    let mut asked = BTreeSet::new();
    for DeadLetter { id, notes: Notes { topic, .. }, .. } in letters {
        if asked.insert(topic) && broker.is_compacted(topic).await {
            let why = format!(
                "the topic {topic} keeps only the last event of each key, and a redrive would replace that for all its readers: publish the key's current value, and discard the dead letter"
            );
            return Err(DeadLetterError::Refused(id.clone(), PublishError::Invalid(why)));
        }
    }
    Ok(())
}

/// Publishes redriven `messages`, each with its topic, and returns the result of each.
async fn publish_now(
    broker: &dyn ExternalBroker,
    world: &dyn World,
    messages: &[(&str, NewMessage)],
) -> Vec<Result<(), PublishError>> {
    let end = Deadline::after(world, REDRIVEN_WITHIN);
    let mut results = Vec::new();
    for run in messages.chunk_by(|message, next| message.0 == next.0) {
        let send = async |batch| {
            if end.expired(world.mono()) {
                return Err(PublishError::Unavailable("the broker is slow".to_owned()));
            }
            let due = Deadline::after(world, PUBLISH_TIMEOUT);
            let answer = within(world, due, broker.publish(run[0].0, batch, due)).await;
            answer.unwrap_or_else(|elapsed| Err(PublishError::Unknown(elapsed.to_string())))
        };
        let run: Vec<_> = run.iter().map(|(_, message)| message.clone()).collect();
        results.extend(forward(&run, send).await);
    }
    results
}

impl AnyBroker {
    /// The broker that stores the dead letters; `None` for an external broker without our store.
    #[must_use]
    pub fn dead_letter_store(&self) -> Option<&Arc<Broker>> {
        match self {
            Self::Embedded(broker) => Some(broker),
            Self::External(external) => Some(&external.stored.as_ref()?.dead_letters.broker),
        }
    }

    /// Redrives or discards dead letters: see [`Broker::settle_dead_letters`]. With another system's broker, a letter whose
    /// redrive fails halfway is delivered and still listed.
    ///
    /// # Errors
    /// See [`DeadLetterError`].
    pub async fn settle_dead_letters(
        &self,
        topic: &str,
        filter: &Filter,
        limit: usize,
        action: &DeadLetterAction,
    ) -> Result<Moved, DeadLetterError> {
        self.settle_dead_letters_to(topic, filter, limit, action, None).await
    }

    /// The same, but a redrive goes `to_group` if that is given.
    pub(crate) async fn settle_dead_letters_to(
        &self,
        topic: &str,
        filter: &Filter,
        limit: usize,
        action: &DeadLetterAction,
        to_group: Option<&str>,
    ) -> Result<Moved, DeadLetterError> {
        let Some(store) = self.dead_letter_store() else { return Ok(Moved::default()) };
        let (Self::External(external), DeadLetterAction::Redrive { delay, pause, data }) =
            (self, action)
        else {
            return store.settle_dead_letters_to(topic, filter, limit, action, to_group).await;
        };

        let DeadLetterPage { letters, next } =
            store.dead_letters(topic, filter, limit).await?.redirected(to_group)?;
        let is_served = |letter: &DeadLetter| {
            letter.notes.cause == REFUSED
                || external.groups.contains(external.broker.group(&letter.notes.group))
        };
        let (letters, others): (Vec<_>, Vec<_>) = letters.into_iter().partition(is_served);
        let stayed = others.len();
        let stored = match &external.stored {
            Some(stored) if !letters.is_empty() => stored,
            _ => return Ok(Moved { stayed, next, ..Moved::default() }),
        };
        refuse_compacted(&*external.broker, &letters).await?;

        let world = &**stored.outgoing.delayed.space.world();
        let first = world.wall().plus(*delay);
        let mut messages = Vec::new();
        for (turn, letter) in (0..).zip(&letters) {
            let data = match data {
                Some(data) => data.clone(),
                None => store.payload(letter).await?,
            };
            let group = external.broker.group(&letter.notes.group);
            let not_before = Some(first.plus(pause.saturating_mul(turn)));
            let message = NewMessage { not_before, ..redriven(letter, group, data) };
            let topic = &*letter.notes.topic;
            let checked = external.broker.check(topic, &message).await;
            checked.map_err(|why| DeadLetterError::Refused(letter.id.clone(), why))?;
            messages.push((topic, message));
        }

        let mut results = Vec::new();
        if delay.is_zero() && pause.is_zero() {
            results = publish_now(&*external.broker, world, &messages).await;
        }

        let mut ids = Vec::new();
        let mut waiting = Vec::new();
        let mut failure = None;
        for (at, (letter, message)) in letters.iter().zip(messages).enumerate() {
            match results.get(at) {
                Some(Ok(())) => ids.push(letter.id.clone()),
                Some(Err(why)) if why.is_refusal() => {
                    failure.get_or_insert(DeadLetterError::Refused(letter.id.clone(), why.clone()));
                }
                _ => waiting.push((letter.id.clone(), message)),
            }
        }

        let (waiting_ids, waiting): (Vec<_>, Vec<_>) = waiting.into_iter().unzip();
        if !waiting.is_empty() {
            match stored.outgoing.keep(waiting).await {
                Ok(()) => ids.extend(waiting_ids),
                Err(error) => failure = Some(StoreError::from(error).into()),
            }
        }

        let mut moved = Moved::default();
        // A filter without ids selects all.
        if !ids.is_empty() {
            let redriven = Filter { ids, ..Filter::default() };
            let discard = DeadLetterAction::Discard;
            moved = store.settle_dead_letters(topic, &redriven, limit, &discard).await?;
        }
        failure.map_or(Ok(Moved { stayed, next, ..moved }), Err)
    }
}

/// The message with `data` that takes `letter` back to `group`.
fn redriven(letter: &DeadLetter, group: &str, data: bytes::Bytes) -> NewMessage {
    let DeadLetter { content_type, mut metadata, notes, .. } = letter.clone();
    // No group has seen a refused event, so it goes to all.
    if notes.cause != REFUSED {
        metadata.insert(REDRIVE_GROUP.to_owned(), group.to_owned());
    }
    let key = metadata.remove(KEY).unwrap_or_default();
    let data = without_expiration(data);
    NewMessage { data, content_type, metadata, key, ..NewMessage::default() }
}
