//! Tells an event that a broker will never take from a broker that is down, where the error does not say which it is.
//!
//! ```text
//!   an event keeps failing --> a later one, the *witness*, is sent ahead --fails--> the broker is down: all wait, in order
//!                                             |
//!                                         accepted --> the first fails again: it is *singled out*, and counts as refused
//! ```
//!
//! A witness never has the key of an earlier event that waits. It overtakes others without need only if an outage ends during its own
//! attempt, so witnesses get a small share of the time.

use super::batches::size;
use crate::{error::PublishError, identity::fingerprint, message::NewMessage};
use outrigger_kernel::{Mono, World};
use parking_lot::Mutex;
use std::{
    collections::{BTreeSet, HashMap},
    sync::Arc,
    time::Duration,
};

/// How long an event fails before it is suspected. Most outages are over by then.
const SUSPECTED_AFTER: Duration = Duration::from_secs(10);
/// The pause before a witness, as a multiple of the time that the failed attempt took.
const WITNESS_PAUSE_FACTOR: u32 = 20;
/// How long an event fails before it is passed over without a witness.
const UNWITNESSED_AFTER: Duration = Duration::from_secs(120);
/// No broker has a lower limit by default.
const LARGE_BYTES: usize = 64 << 10;
/// How long a singled-out event is offered again if a pluggable component responds with an error.
const GIVEN_UP_AFTER_WITH_STATUS: Duration = Duration::from_secs(60);
/// The same after other errors. Those are more likely to come from one partition or queue that is down.
const GIVEN_UP_AFTER: Duration = Duration::from_secs(15 * 60);
/// An event that has not been tried for this long has gone.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(600);
/// Most failing events of one topic that are remembered.
const REMEMBERED_MAX: usize = 10_000;

/// The events that one external broker keeps failing to take.
pub(crate) struct Stalls {
    world: Arc<dyn World>,
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    /// Only those with failing events.
    topics: HashMap<String, StalledTopic>,
    /// The size of the largest event that the broker has accepted.
    accepted_bytes: usize,
}

#[derive(Default)]
struct StalledTopic {
    /// By their fingerprints.
    events: HashMap<u64, FailingEvent>,
    /// Counts the publishes that the broker has accepted.
    accepted: u64,
    /// Whether an event that is not singled out has failed since the last of these.
    may_be_down: bool,
    /// Counts the witnesses, which take turns: the broker may never take some of them either.
    witnesses: usize,
}

struct FailingEvent {
    first_failed: Mono,
    last_failed: Mono,
    /// [`StalledTopic::accepted`] at its first failure.
    accepted_before: u64,
    last_witness: Mono,
    /// How long its last attempt took.
    took: Duration,
    standing: Standing,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Standing {
    /// All later events wait for it.
    Ahead,
    /// Other keys go on, although the broker may be down.
    PassedOver,
    /// It has failed both before and after the broker accepted another event.
    SingledOut { given_up_at: Mono },
}

/// What to do about an event at which a round of publishes has stopped.
pub(super) enum Step {
    Wait,
    /// Send the message with this index, and the others again if the broker accepts it.
    SendWitness(usize),
    /// Send them again. The event counts as refused from now on.
    PassOver,
}

impl Stalls {
    pub(crate) fn new(world: Arc<dyn World>) -> Self {
        Self { world, state: Mutex::default() }
    }

    /// Whether one of `messages` has failed for so long that they are to be sent one by one, to see which it is.
    pub(super) fn has_suspect(&self, topic: &str, messages: &[NewMessage]) -> bool {
        let now = self.world.mono();
        let state = self.state.lock();
        let Some(stalled) = state.topics.get(topic) else { return false };
        let mut failing =
            messages.iter().filter_map(|message| stalled.events.get(&fingerprint(&message.data)));
        failing.any(|event| now.since(event.first_failed) >= SUSPECTED_AFTER)
    }

    /// Notes the `result` of a publish that began at `started`. Returns it, as a refusal if others need not wait for the event.
    pub(super) fn note(
        &self,
        topic: &str,
        batch: &[&NewMessage],
        started: Mono,
        result: Result<(), PublishError>,
    ) -> Result<(), PublishError> {
        let now = self.world.mono();
        let mut state = self.state.lock();
        state.forget_old(now);
        let mut first_failure = None;
        for (message, result) in batch.iter().zip(PublishError::each(result.clone(), batch.len())) {
            match result {
                Ok(()) => state.note_accepted(topic, message),
                Err(error) if error.is_refusal() => {}
                Err(error) => drop(first_failure.get_or_insert((message, error))),
            }
        }

        let Some((message, error)) = first_failure else { return result };
        let stalled = state.topics.entry(topic.to_owned()).or_default();
        // The failure of a batch does not show which of its messages is the cause.
        let own_error = (batch.len() == 1).then_some(&error);
        match stalled.note_failure(message, own_error, started, now) {
            Standing::SingledOut { .. } => Err(PublishError::External(format!(
                "the broker takes other events, but not this one: {error}"
            ))),
            Standing::PassedOver => Err(PublishError::External(error.to_string())),
            Standing::Ahead => result,
        }
    }

    /// What follows a round in which `messages` have had these `results`.
    pub(super) fn next_step(
        &self,
        topic: &str,
        messages: &[NewMessage],
        results: &[Result<(), PublishError>],
    ) -> Step {
        let is_stuck = |at: &usize| results[*at].as_ref().is_err_and(|error| !error.is_refusal());
        let Some(first) = (0..messages.len()).find(is_stuck) else { return Step::Wait };
        let message = &messages[first];
        let now = self.world.mono();
        let mut state = self.state.lock();
        let is_large = size(message) > state.accepted_bytes.max(LARGE_BYTES);
        let Some(stalled) = state.topics.get_mut(topic) else { return Step::Wait };
        let Some(event) = stalled.events.get_mut(&fingerprint(&message.data)) else {
            return Step::Wait;
        };
        let failing_for = now.since(event.first_failed);
        if failing_for < SUSPECTED_AFTER {
            return Step::Wait;
        }
        let mut witnesses = first_of_each_key(messages, results);
        witnesses.retain(|at| *at > first && is_stuck(at));

        // Callers read only so far ahead, and all that they see may be of this key, or be too large as well.
        let is_unexplained =
            matches!(results[first], Err(PublishError::Status { .. } | PublishError::Unknown(_)));
        let lacks_witness = is_large || (witnesses.is_empty() && !message.key.is_empty());
        if is_unexplained
            && lacks_witness
            && failing_for >= UNWITNESSED_AFTER
            && event.standing == Standing::Ahead
        {
            event.standing = Standing::PassedOver;
            return Step::PassOver;
        }

        let pause = event.took.saturating_mul(WITNESS_PAUSE_FACTOR);
        if witnesses.is_empty() || now.since(event.last_witness) < pause {
            return Step::Wait;
        }
        event.last_witness = now;
        witnesses.sort_by_key(|at| size(&messages[*at]));
        let turn = stalled.witnesses % witnesses.len();
        stalled.witnesses += 1;
        Step::SendWitness(witnesses[turn])
    }

    /// Whether `message` only counts as refused, and that is not yet certain enough to make it a dead letter.
    pub(super) fn is_uncertain(&self, topic: &str, message: &NewMessage) -> bool {
        let state = self.state.lock();
        let Some(stalled) = state.topics.get(topic) else { return false };
        match stalled.events.get(&fingerprint(&message.data)).map(|event| event.standing) {
            None | Some(Standing::Ahead) => false,
            Some(Standing::PassedOver) => true,
            Some(Standing::SingledOut { given_up_at }) => {
                stalled.may_be_down || self.world.mono() < given_up_at
            }
        }
    }

    /// Whether an event of `topic` is failing, and nothing shows that the broker takes others.
    pub(crate) fn may_be_down(&self, topic: &str) -> bool {
        self.state.lock().topics.get(topic).is_some_and(|stalled| stalled.may_be_down)
    }
}

impl State {
    fn forget_old(&mut self, now: Mono) {
        self.topics.retain(|_, stalled| {
            stalled.events.retain(|_, event| now.since(event.last_failed) < FORGOTTEN_AFTER);
            !stalled.events.is_empty()
        });
    }

    fn note_accepted(&mut self, topic: &str, message: &NewMessage) {
        self.accepted_bytes = self.accepted_bytes.max(size(message));
        if let Some(stalled) = self.topics.get_mut(topic) {
            stalled.events.remove(&fingerprint(&message.data));
            stalled.accepted += 1;
            stalled.may_be_down = false;
            stalled.witnesses = 0;
        }
    }
}

impl StalledTopic {
    /// `own_error` is `None` if other messages were sent with this one.
    fn note_failure(
        &mut self,
        message: &NewMessage,
        own_error: Option<&PublishError>,
        started: Mono,
        now: Mono,
    ) -> Standing {
        let hash = fingerprint(&message.data);
        if self.events.len() >= REMEMBERED_MAX && !self.events.contains_key(&hash) {
            return Standing::Ahead;
        }

        let event = self.events.entry(hash).or_insert(FailingEvent {
            first_failed: now,
            last_failed: now,
            accepted_before: self.accepted,
            last_witness: now,
            took: Duration::ZERO,
            standing: Standing::Ahead,
        });
        event.last_failed = now;
        event.took = now.since(started);

        let Some(error) = own_error else {
            self.may_be_down = true;
            return Standing::Ahead;
        };
        if matches!(event.standing, Standing::SingledOut { .. }) {
            return event.standing;
        }

        let is_suspect = now.since(event.first_failed) >= SUSPECTED_AFTER;
        if is_suspect && self.accepted > event.accepted_before {
            let timeout = match error {
                PublishError::Status { .. } => GIVEN_UP_AFTER_WITH_STATUS,
                _ => GIVEN_UP_AFTER,
            };
            event.standing = Standing::SingledOut { given_up_at: now.plus(timeout) };
        } else {
            self.may_be_down = true;
        }
        event.standing
    }
}

/// The indexes of the failed messages that follow no failed message of their key.
fn first_of_each_key(messages: &[NewMessage], results: &[Result<(), PublishError>]) -> Vec<usize> {
    let mut keys = BTreeSet::new();
    let failed = (0..messages.len()).filter(|at| results[*at].is_err());
    failed.filter(|at| messages[*at].key.is_empty() || keys.insert(&messages[*at].key)).collect()
}
