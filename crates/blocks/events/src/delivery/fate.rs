//! Decides what becomes of a message after a delivery: whether it is retried, when, and when it is given up.
//!
//! This holds for every broker and every receiver. A *projection*, which is a subscriber of a topic that holds streams, gives
//! nothing up: its view would lack the event for ever.

use crate::{Redelivery, SubscribeOptions, Verdict, dead_letter::Cause};
use std::{collections::BTreeSet, sync::Arc, time::Duration};

/// After this many crashes of its consumer, a message becomes a dead letter.
pub(crate) const CRASHES_MAX: u32 = 3;

/// The least pause before a projection gets an event again that another subscriber would have given up.
const HALTED_PAUSE_MIN: Duration = Duration::from_secs(1);

/// What becomes of a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Handled,
    /// It is delivered again at once, and the attempt does not count.
    Released,
    Retried(Retry),
    /// It goes to the dead-letter topic, if there is one.
    GivenUp {
        cause: Cause,
        reason: String,
    },
}

/// A failed attempt that counts, and after which another follows.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct Retry {
    pub(crate) pause: Duration,
    pub(crate) reason: String,
    pub(super) has_crashed: bool,
}

/// What is known of a message from before this delivery.
#[derive(Clone, Copy, Default)]
pub(crate) struct History<'a> {
    /// The key by which it is ordered.
    pub(crate) key: Option<&'a Arc<str>>,
    /// How many attempts have failed.
    pub(crate) failed: u32,
    /// In how many of those the consumer has crashed.
    pub(crate) crashes: u32,
    /// The limits that its broker sets, besides those of the subscription.
    pub(crate) redelivery: Option<&'a Redelivery>,
}

/// Decides on the messages of one delivery, in their order.
pub(crate) struct Fates<'a> {
    options: &'a SubscribeOptions,
    is_leaving: bool,
    is_projection: bool,
    /// The keys of which an earlier message of the delivery was not acknowledged.
    unfinished: BTreeSet<Arc<str>>,
}

impl<'a> Fates<'a> {
    /// For a consumer with these options, which may be leaving its group.
    pub(crate) fn new(options: &'a SubscribeOptions, is_leaving: bool) -> Self {
        Self { options, is_leaving, is_projection: false, unfinished: BTreeSet::new() }
    }

    /// The same in a topic that holds streams.
    pub(crate) fn of_streams(self) -> Self {
        Self { is_projection: !self.options.may_skip(), ..self }
    }

    /// The fate of the next message. `random` is called for the jitter of a pause.
    pub(crate) fn decide(
        &mut self,
        history: History<'_>,
        verdict: Verdict,
        random: impl Fn() -> u64,
    ) -> Fate {
        let is_behind = verdict != Verdict::Ack
            && history.key.is_some_and(|key| !self.unfinished.insert(Arc::clone(key)));
        // An app that shuts down fails often. So does a message that needs the effect of the one before it.
        let is_excused = self.is_leaving || is_behind;
        let has_crashed = matches!(verdict, Verdict::Crash { .. });
        match verdict {
            Verdict::Ack => Fate::Handled,
            Verdict::Release => Fate::Released,
            Verdict::Drop { .. } if is_excused && self.is_projection => Fate::Released,
            Verdict::Drop { reason } => self.give_up(history, Cause::Dropped, reason, random),
            Verdict::Retry { .. } | Verdict::Crash { .. } if is_excused => Fate::Released,
            Verdict::Crash { reason } if self.is_poison(history) => {
                self.give_up(history, Cause::Crashed, reason, random)
            }
            Verdict::Retry { reason } | Verdict::Crash { reason } => {
                match self.pause(history, &random) {
                    Some(pause) => Fate::Retried(Retry { pause, reason, has_crashed }),
                    None => self.give_up(history, Cause::Exhausted, reason, random),
                }
            }
        }
    }

    /// The fate of a message for which further attempts seem useless.
    pub(crate) fn give_up(
        &self,
        history: History<'_>,
        cause: Cause,
        reason: String,
        random: impl Fn() -> u64,
    ) -> Fate {
        if !self.is_projection {
            return Fate::GivenUp { cause, reason };
        }
        let pause = self.options.retry.backoff.delay(history.failed.saturating_add(1), random());
        Fate::Retried(Retry {
            pause: pause.max(HALTED_PAUSE_MIN),
            reason,
            has_crashed: cause == Cause::Crashed,
        })
    }

    /// Whether one more crash is too many. Without a dead-letter topic the message would be lost, so it keeps its retries.
    fn is_poison(&self, history: History<'_>) -> bool {
        history.crashes.saturating_add(1) >= CRASHES_MAX && self.options.dead_letter_topic.is_some()
    }

    /// The pause after one more failure; `None` if no retry is left.
    fn pause(&self, history: History<'_>, random: impl Fn() -> u64) -> Option<Duration> {
        let retry = &self.options.retry;
        let failed = history.failed.saturating_add(1);
        if retry.max_retries.is_some_and(|max| failed > max) {
            return None;
        }
        let least = match history.redelivery {
            Some(of_broker) => of_broker.pause(failed)?,
            None => Duration::ZERO,
        };
        Some(retry.backoff.delay(failed, random()).max(least))
    }
}

#[cfg(test)]
mod tests {
    use super::{Cause, Fate, Fates, History, SubscribeOptions, Verdict};

    fn crash() -> Verdict {
        Verdict::Crash { reason: String::new() }
    }

    #[test]
    fn a_message_is_given_up_after_its_last_retry_or_its_third_crash() {
        for (dead_letters, failed, crashes, verdict, expected) in [
            (true, 4, 0, Verdict::retry(""), None),
            (true, 5, 0, Verdict::retry(""), Some(Cause::Exhausted)),
            (true, 1, 1, crash(), None),
            (true, 2, 2, Verdict::retry(""), None),
            (true, 2, 2, crash(), Some(Cause::Crashed)),
            (false, 2, 2, crash(), None),
            (false, 5, 5, crash(), Some(Cause::Exhausted)),
        ] {
            let mut options = SubscribeOptions::new("t", "g");
            options.retry.max_retries = Some(5);
            options.dead_letter_topic = dead_letters.then(|| "dead".to_owned());
            let history = History { failed, crashes, ..History::default() };
            let cause = match Fates::new(&options, false).decide(history, verdict, || 0) {
                Fate::GivenUp { cause, .. } => Some(cause),
                Fate::Retried(_) => None,
                other => panic!("{other:?}"),
            };
            assert_eq!(cause, expected, "{dead_letters} {failed} {crashes}");
        }
    }

    #[test]
    fn a_projection_gives_nothing_up() {
        let mut options = SubscribeOptions::new("t", "g");
        options.retry.max_retries = Some(0);
        options.dead_letter_topic = Some("dead".to_owned());
        let history = History { failed: 9, crashes: 9, ..History::default() };
        for verdict in [Verdict::drop(""), Verdict::retry(""), crash()] {
            let fate = |options| {
                Fates::new(options, false).of_streams().decide(history, verdict.clone(), || 0)
            };
            let skipping = options.clone().skipping();
            assert!(matches!(fate(&options), Fate::Retried(_)));
            assert!(matches!(fate(&skipping), Fate::GivenUp { .. }));
        }
    }

    #[test]
    fn a_failure_does_not_count_behind_another_of_its_key_or_at_a_shutdown() {
        let options = SubscribeOptions::new("t", "g");
        let mut fates = Fates::new(&options, false);
        let released = ["a", "b", "a"].map(|key| {
            let key = key.into();
            let history = History { key: Some(&key), ..History::default() };
            fates.decide(history, crash(), || 0) == Fate::Released
        });
        assert_eq!(released, [false, false, true]);

        let mut leaving = Fates::new(&options, true);
        assert_eq!(leaving.decide(History::default(), crash(), || 0), Fate::Released);
        let dropped = leaving.decide(History::default(), Verdict::drop(""), || 0);
        assert!(matches!(dropped, Fate::GivenUp { cause: Cause::Dropped, .. }));
    }
}
