//! Turns the stored events that a broker keeps refusing into dead letters, so that an operator can list, edit, redrive or discard them.

use super::{copies::Copies, stalls::Stalls};
use crate::{
    dead_letter::{CAUSE, Cause, KEY, Provenance},
    envelope::Envelope,
    error::PublishError,
    identity::fingerprint,
    message::NewMessage,
};
use outrigger_kernel::Mono;
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};
use xxhash_rust::xxh3::xxh3_64_with_seed;

/// The topic under which these dead letters are listed. It is only in the runtime's store.
pub(crate) const REFUSED_TOPIC: &str = "outrigger-refused";
/// Their cause.
pub(crate) const REFUSED: &str = "refused";
/// The metadata entry of a stored dead letter whose copy is listed under its own topic. The broker does not get it.
pub(super) const LISTED: &str = "relay.listed";
/// The group that they name.
const GROUP: &str = "relay";
/// How long an event is offered again. A permission or a topic is often missing only for the moments of a deploy.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(20);
/// After this time a refusal is taken to be that of an event which has gone.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);
/// Most refusals that are remembered. Further events wait until those are dead letters.
const REMEMBERED_MAX: usize = 100_000;

/// The refusals of one external broker.
pub(crate) struct Refusals {
    pub(super) dead_letters: Copies,
    stalls: Arc<Stalls>,
    /// When each event was first refused, by a hash of its topic and identity. An announcement gets a new envelope at each attempt.
    since: Mutex<HashMap<u64, Mono>>,
}

impl Refusals {
    pub(super) fn new(dead_letters: Copies, stalls: Arc<Stalls>) -> Self {
        Self { dead_letters, stalls, since: Mutex::default() }
    }

    /// Whether the dead letters outlast this process.
    pub(crate) fn is_durable(&self) -> bool {
        self.dead_letters.space().engine().status().durable
    }

    /// Makes dead letters of the `messages` that have been refused for long, and clears their errors in `results`. Returns whether
    /// there were any.
    pub(super) async fn give_up_lasting(
        &self,
        topic: &str,
        messages: &[NewMessage],
        results: &mut [Result<(), PublishError>],
    ) -> bool {
        let mut has_given_up = false;
        for (index, reason) in self.lasting(topic, messages, results) {
            if messages[index].metadata.contains_key(LISTED) {
                tracing::error!(
                    topic,
                    reason,
                    "the broker keeps refusing a dead letter; it is only in the runtime's store"
                );
                results[index] = Ok(());
                has_given_up = true;
                continue;
            }
            match self
                .dead_letters
                .store(REFUSED_TOPIC, self.letter(topic, &messages[index], &reason))
                .await
            {
                Ok(()) => {
                    tracing::error!(
                        topic,
                        reason,
                        "the broker keeps refusing a stored event; it is now a dead letter in {REFUSED_TOPIC}"
                    );
                    results[index] = Ok(());
                    has_given_up = true;
                }
                Err(error) => {
                    tracing::warn!(topic, %error, "a refused event could not be made a dead letter, and waits");
                    break;
                }
            }
        }
        has_given_up
    }

    /// Notes the refusals among `results`. Returns the indexes of the messages whose time is over, with the broker's reasons.
    fn lasting(
        &self,
        topic: &str,
        messages: &[NewMessage],
        results: &[Result<(), PublishError>],
    ) -> Vec<(usize, String)> {
        let now = self.dead_letters.space().world().mono();
        let mut since = self.since.lock();
        since.retain(|_, first| now.since(*first) < FORGOTTEN_AFTER);

        let mut failed_keys = BTreeSet::new();
        let mut lasting = Vec::new();
        for (index, (message, result)) in messages.iter().zip(results).enumerate() {
            let Err(error) = result else { continue };
            // The later messages of a key have the error of the first, without having been sent.
            let is_first = message.key.is_empty() || failed_keys.insert(&message.key);
            if !is_first || !error.is_refusal() {
                continue;
            }

            let hash = xxh3_64_with_seed(topic.as_bytes(), fingerprint(&message.data));
            match since.get(&hash) {
                Some(first)
                    if now.since(*first) >= GIVEN_UP_AFTER
                        && !self.stalls.is_uncertain(topic, message) =>
                {
                    since.remove(&hash);
                    lasting.push((index, error.to_string()));
                }
                None if since.len() < REMEMBERED_MAX => drop(since.insert(hash, now)),
                _ => {}
            }
        }
        lasting
    }

    fn letter(&self, topic: &str, message: &NewMessage, reason: &str) -> NewMessage {
        let NewMessage { data, content_type, mut metadata, key, .. } = message.clone();
        let id = Envelope::parse(&data).map(|event| event.id()).unwrap_or_default();
        let provenance = Provenance {
            cause: Cause::Exhausted,
            reason,
            topic,
            group: GROUP,
            id: &id,
            attempts: 0,
        };
        provenance.note(&mut metadata, self.dead_letters.space().world().wall());
        metadata.insert(CAUSE.to_owned(), REFUSED.to_owned());
        if !key.is_empty() {
            metadata.insert(KEY.to_owned(), key);
        }
        NewMessage { data, content_type, metadata, ..NewMessage::default() }
    }
}
