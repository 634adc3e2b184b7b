//! Decides what becomes of a message after a delivery: whether it is retried, when, and when it is given up.
//!
//! The embedded broker and those of other systems both ask here, and differ only in how they record the result. Pure: no clock,
//! no I/O.

use crate::{Redelivery, SubscribeOptions, Verdict, dead_letter::Cause};
use std::{collections::HashSet, sync::Arc, time::Duration};

/// After this many crashes of its consumer, a message becomes a dead letter.
pub(crate) const CRASHES_MAX: u32 = 3;

/// What becomes of a message.
#[derive(Debug, PartialEq, Eq)]
pub(crate) enum Fate {
    Handled,
    /// It is delivered again at once, and the attempt does not count.
    Released,
    /// The attempt counts, and the next follows after `pause`.
    Retried {
        pause: Duration,
        reason: String,
        has_crashed: bool,
    },
    /// It goes to the dead-letter topic, if there is one.
    GivenUp {
        cause: Cause,
        reason: String,
    },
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
    /// The keys of which an earlier message of the delivery was not acknowledged.
    unfinished: HashSet<Arc<str>>,
}

impl<'a> Fates<'a> {
    /// For a consumer with these options, which may be leaving its group.
    pub(crate) fn new(options: &'a SubscribeOptions, is_leaving: bool) -> Self {
        Self { options, is_leaving, unfinished: HashSet::new() }
    }

    /// The fate of the next message. `random` is called for the jitter of a pause.
    pub(crate) fn decide(
        &mut self,
        history: History<'_>,
        verdict: Verdict,
        random: impl FnOnce() -> u64,
    ) -> Fate {
        let is_behind = verdict != Verdict::Ack
            && history.key.is_some_and(|key| !self.unfinished.insert(Arc::clone(key)));
        // An app that shuts down fails often. So does a message that needs the effect of the one before it.
        let is_excused = self.is_leaving || is_behind;
        let has_crashed = matches!(verdict, Verdict::Crash { .. });
        match verdict {
            Verdict::Ack => Fate::Handled,
            Verdict::Drop { reason } => Fate::GivenUp { cause: Cause::Dropped, reason },
            Verdict::Release => Fate::Released,
            Verdict::Retry { .. } | Verdict::Crash { .. } if is_excused => Fate::Released,
            Verdict::Crash { reason } if self.is_poison(history) => {
                Fate::GivenUp { cause: Cause::Crashed, reason }
            }
            Verdict::Retry { reason } | Verdict::Crash { reason } => {
                match self.pause(history, random) {
                    Some(pause) => Fate::Retried { pause, reason, has_crashed },
                    None => Fate::GivenUp { cause: Cause::Exhausted, reason },
                }
            }
        }
    }

    /// Whether one more crash is too many. Without a dead-letter topic the message would be lost, so it keeps its retries.
    fn is_poison(&self, history: History<'_>) -> bool {
        history.crashes.saturating_add(1) >= CRASHES_MAX && self.options.dead_letter_topic.is_some()
    }

    /// The pause after one more failure; `None` if no retry is left.
    fn pause(&self, history: History<'_>, random: impl FnOnce() -> u64) -> Option<Duration> {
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
                Fate::Retried { .. } => None,
                other => panic!("{other:?}"),
            };
            assert_eq!(cause, expected, "{dead_letters} {failed} {crashes}");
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
