//! Observer interface through which a policy reports its decisions, for metrics.

use crate::{Breaker, Phase, Policy};
use outrigger_kernel::Mono;
use std::{fmt, sync::Arc};

/// A part of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Part {
    /// The timeout.
    Timeout,
    /// The retry.
    Retry,
    /// The breaker, with its phase.
    Breaker(Phase),
}

/// Observes a policy's decisions. Called often, so it must be fast.
pub trait Watch: fmt::Debug + Send + Sync {
    /// The part applies to a call: reported once per call for timeout and retry, once per attempt for the breaker.
    fn applied(&self, part: Part);
    /// The part acted: an attempt timed out, a retry was scheduled, or the breaker changed its phase.
    fn activated(&self, part: Part);
    /// The policy made a decision other than simply passing the call; see [`crate::reason`].
    fn decided(&self, reason: &'static str) {
        let _ = reason;
    }
}

/// Reports a change of a breaker's phase between the beginning and the end of an attempt.
#[derive(Clone, Copy, Debug)]
pub struct BreakerWatch<'a> {
    watched: Option<(&'a dyn Watch, &'a Breaker)>,
    phase_before: Phase,
}

impl<'a> BreakerWatch<'a> {
    /// Begins watching. Call it before the breaker admits the attempt.
    #[must_use]
    #[inline]
    pub fn begin(watch: Option<&'a dyn Watch>, breaker: Option<&'a Breaker>, now: Mono) -> Self {
        let watched = watch.zip(breaker);
        let phase_before = watched.map_or(Phase::Closed, |(_, breaker)| breaker.status(now).phase);
        if let Some((watch, _)) = watched {
            watch.applied(Part::Breaker(phase_before));
        }
        Self { watched, phase_before }
    }

    /// Ends watching. Call it after the outcome is recorded in the breaker.
    pub fn end(self, now: Mono) {
        let Some((watch, breaker)) = self.watched else { return };
        let phase = breaker.status(now).phase;
        if phase != self.phase_before {
            watch.activated(Part::Breaker(phase));
        }
    }
}

/// Reports the parts of a policy that apply to every call.
#[inline]
pub(crate) fn begin(watch: Option<&Arc<dyn Watch>>, policy: &Policy) {
    let Some(watch) = watch else { return };
    if policy.timeout.is_some_and(|timeout| !timeout.is_zero()) {
        watch.applied(Part::Timeout);
    }
    if policy.retry.is_some() {
        watch.applied(Part::Retry);
    }
}
