//! The target-wide circuit breaker, beside those of its paths: opens when the target is unreachable.
//!
//! A path with an id in it is called once or twice, so its own breaker never sees enough failures to open. Failures
//! that do not depend on the path are therefore counted for the whole target, once per call: no connection, and no
//! response in time.
//!
//! ```text
//!   closed:   the breaker of the path decides          a call ended: unreachable --> counts here
//!   else:     this one decides for all paths, until its probes close it
//! ```
//!
//! One hanging path must not block the others, so a timeout counts only if its path differs from that of the previous
//! timeout. While there are no failures, the cost per call is an atomic load.

use crate::{Body, CallError, Phase as Stage};
use http::Response;
use outrigger_kernel::{Kind, Mono, World};
use outrigger_resilience::{Breaker, BreakerSettings, Outcome, Phase};
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// How long successes are counted after a failure.
const WATCHED_FOR: Duration = Duration::from_secs(60);

/// The breaker for all paths of a target.
#[derive(Debug)]
pub(crate) struct TargetBreaker {
    breaker: Breaker,
    /// Until when successes are counted, in nanoseconds; 0 while there are no recent failures.
    watched_until: AtomicU64,
    /// A hash of the path of the last timeout.
    path: AtomicU64,
}

/// What the result of a call shows about the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Evidence {
    /// The target responded.
    Responded,
    /// The target is unreachable.
    Unreachable,
    /// The target did not respond on this path.
    Unresponsive,
}

impl TargetBreaker {
    pub(crate) fn new(settings: BreakerSettings, seed: u64) -> Self {
        let breaker = Breaker::seeded(settings, seed);
        Self { breaker, watched_until: AtomicU64::new(0), path: AtomicU64::new(0) }
    }

    pub(crate) fn breaker(&self) -> &Breaker {
        &self.breaker
    }

    /// The breaker, if it is not fully closed and so decides for all paths.
    #[inline]
    pub(crate) fn unless_closed(&self, now: Mono) -> Option<Breaker> {
        if self.watched_until.load(Relaxed) == 0 {
            return None;
        }
        (!self.is_closed(now)).then(|| self.breaker.clone())
    }

    fn is_closed(&self, now: Mono) -> bool {
        let status = self.breaker.status(now);
        status.phase == Phase::Closed && status.ramping.is_none()
    }

    /// Records the result of a call to `path`.
    #[inline]
    pub(crate) fn record_result(
        &self,
        result: &Result<Response<Body>, CallError>,
        path: &str,
        world: &dyn World,
    ) {
        if result.is_err() || self.watched_until.load(Relaxed) != 0 {
            self.record_at(result, path, world.mono());
        }
    }

    #[cold]
    fn record_at(&self, result: &Result<Response<Body>, CallError>, path: &str, now: Mono) {
        let Some(evidence) = evidence(result) else { return };
        let counts = match evidence {
            Evidence::Unresponsive => {
                let mut hash = DefaultHasher::new();
                path.hash(&mut hash);
                let hash = hash.finish();
                self.path.swap(hash, Relaxed) != hash
            }
            Evidence::Responded | Evidence::Unreachable => true,
        };

        // When this breaker is not closed, the call went through it and is recorded already.
        let closed = self.is_closed(now);
        if counts
            && closed
            && let Ok(pass) = self.breaker.enter(now)
        {
            let success = evidence == Evidence::Responded;
            pass.report(if success { Outcome::Success } else { Outcome::FAILURE }, now);
        }

        if evidence != Evidence::Responded {
            self.watched_until.store(now.plus(WATCHED_FOR).0, Relaxed);
        } else if closed && now.0 >= self.watched_until.load(Relaxed) {
            self.watched_until.store(0, Relaxed);
        }
    }
}

/// `None` for a result that shows nothing about the target: local rejections and the caller's errors.
fn evidence(result: &Result<Response<Body>, CallError>) -> Option<Evidence> {
    let error = match result {
        Ok(_) => return Some(Evidence::Responded),
        Err(error) => error.root(),
    };
    match error {
        CallError::BreakerOpen { .. }
        | CallError::SwitchedOff { .. }
        | CallError::Unready { .. }
        | CallError::Timeout { waiting_for: Stage::Turn | Stage::Start, .. } => None,
        CallError::Timeout { waiting_for: Stage::Connection, .. } => Some(Evidence::Unreachable),
        _ => match error.kind() {
            Kind::Unavailable => Some(Evidence::Unreachable),
            Kind::Timeout | Kind::Internal => Some(Evidence::Unresponsive),
            _ => None,
        },
    }
}

#[cfg(test)]
mod tests {
    use super::TargetBreaker;
    use crate::{Body, CallError, Phase as Stage, body};
    use http::Response;
    use outrigger_kernel::Mono;
    use outrigger_resilience::{BreakerSettings, Trip};
    use std::{io, time::Duration};

    fn target() -> TargetBreaker {
        let trip = Trip::ConsecutiveFailures(2);
        TargetBreaker::new(BreakerSettings { trip, ..BreakerSettings::default() }, 0)
    }

    fn unreachable() -> Result<Response<Body>, CallError> {
        let source = io::ErrorKind::ConnectionRefused.into();
        Err(CallError::Connect { target: "shop".to_owned(), source })
    }

    fn timed_out() -> Result<Response<Body>, CallError> {
        Err(CallError::Timeout { target: "shop".to_owned(), waiting_for: Stage::Answer })
    }

    fn success() -> Result<Response<Body>, CallError> {
        Ok(Response::new(body::empty()))
    }

    #[test]
    fn an_unreachable_target_opens_the_breaker_for_all_paths() {
        let target = target();
        for number in 0..3 {
            assert!(target.unless_closed(Mono(1)).is_none(), "{number}");
            target.record_at(&unreachable(), &format!("/orders/{number}"), Mono(1));
        }
        let breaker = target.unless_closed(Mono(2)).expect("it is open");
        assert!(breaker.enter(Mono(2)).is_err());
        // After the open time the first call is the probe, and its success closes the breaker.
        let later = Mono(2).plus(BreakerSettings::default().timeout);
        let probe = target.unless_closed(later).expect("it is half open");
        probe.enter(later).unwrap().report(outrigger_resilience::Outcome::Success, later);
        assert!(target.unless_closed(later).is_none());
    }

    #[test]
    fn one_hanging_path_does_not_open_the_breaker() {
        let target = target();
        for _ in 0..100 {
            target.record_at(&timed_out(), "/report", Mono(1));
        }
        assert!(target.unless_closed(Mono(1)).is_none());
        for path in ["/orders/1", "/orders/2"] {
            target.record_at(&timed_out(), path, Mono(1));
        }
        assert!(target.unless_closed(Mono(1)).is_some());
    }

    #[test]
    fn successes_are_counted_only_for_a_while_after_a_failure() {
        let target = target();
        for _ in 0..10 {
            target.record_at(&unreachable(), "/a", Mono(1));
            target.record_at(&success(), "/b", Mono(1));
        }
        assert!(target.unless_closed(Mono(1)).is_none());
        assert_ne!(target.watched_until.load(super::Relaxed), 0);
        target.record_at(&success(), "/b", Mono(1).plus(Duration::from_secs(61)));
        assert_eq!(target.watched_until.load(super::Relaxed), 0);
    }
}
