//! The target-wide circuit breaker, beside those of its paths: opens when the target is unreachable.
//!
//! Where paths have ids in them, each is called once or twice and its own breaker never learns enough to open. What says
//! nothing of a path is therefore counted for the target as a whole, by calls: no connection, and no answer in time.
//!
//! ```text
//!   closed:   the breaker of the path decides          a call ended: unreachable --> counts here
//!   else:     this one decides for all paths, and its probes say when it is over
//! ```
//!
//! One path that hangs is no reason to leave the others alone, so no answer in time counts only when it was another path
//! than the last time. While nothing is wrong, all of it costs a look at a number.

use crate::{Body, CallError, Phase as Stage};
use http::Response;
use outrigger_kernel::{Kind, Mono, World};
use outrigger_resilience::{Breaker, BreakerSettings, Outcome, Phase};
use std::{
    hash::{DefaultHasher, Hash, Hasher},
    sync::atomic::{AtomicU64, Ordering::Relaxed},
    time::Duration,
};

/// For how long after a failure successes are counted, too.
const WATCHED_FOR: Duration = Duration::from_secs(60);

/// What is known of a target, whatever the path.
#[derive(Debug)]
pub(crate) struct TargetBreaker {
    breaker: Breaker,
    /// Until when successes are counted, in nanoseconds; 0 while nothing is wrong.
    watched_until: AtomicU64,
    /// A hash of the path that was not answered in time the last time.
    path: AtomicU64,
}

/// What the end of a call says of the target.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Sign {
    /// It answers.
    There,
    /// It cannot be reached.
    Gone,
    /// It does not answer on this path.
    Silent,
}

impl TargetBreaker {
    pub(crate) fn new(settings: BreakerSettings, seed: u64) -> Self {
        let breaker = Breaker::seeded(settings, seed);
        Self { breaker, watched_until: AtomicU64::new(0), path: AtomicU64::new(0) }
    }

    pub(crate) fn breaker(&self) -> &Breaker {
        &self.breaker
    }

    /// The breaker, while it is not closed and so decides for all paths.
    #[inline]
    pub(crate) fn in_charge(&self, now: Mono) -> Option<Breaker> {
        if self.watched_until.load(Relaxed) == 0 {
            return None;
        }
        (!self.is_closed(now)).then(|| self.breaker.clone())
    }

    fn is_closed(&self, now: Mono) -> bool {
        let status = self.breaker.status(now);
        status.phase == Phase::Closed && status.ramping.is_none()
    }

    /// A call to `path` has ended.
    #[inline]
    pub(crate) fn heard(
        &self,
        ended: &Result<Response<Body>, CallError>,
        path: &str,
        world: &dyn World,
    ) {
        if ended.is_err() || self.watched_until.load(Relaxed) != 0 {
            self.weigh(ended, path, world.mono());
        }
    }

    #[cold]
    fn weigh(&self, ended: &Result<Response<Body>, CallError>, path: &str, now: Mono) {
        let Some(sign) = sign(ended) else { return };
        let counts = match sign {
            Sign::Silent => {
                let mut hash = DefaultHasher::new();
                path.hash(&mut hash);
                let hash = hash.finish();
                self.path.swap(hash, Relaxed) != hash
            }
            Sign::There | Sign::Gone => true,
        };
        // Otherwise calls went by it, and it has heard of this one already.
        let closed = self.is_closed(now);
        if counts
            && closed
            && let Ok(pass) = self.breaker.enter(now)
        {
            let well = sign == Sign::There;
            pass.report(if well { Outcome::Success } else { Outcome::FAILURE }, now);
        }
        if sign != Sign::There {
            self.watched_until.store(now.plus(WATCHED_FOR).0, Relaxed);
        } else if closed && now.0 >= self.watched_until.load(Relaxed) {
            self.watched_until.store(0, Relaxed);
        }
    }
}

/// `None` for an end that says nothing of the target: our own refusals, and mistakes of the caller.
fn sign(ended: &Result<Response<Body>, CallError>) -> Option<Sign> {
    let error = match ended {
        Ok(_) => return Some(Sign::There),
        Err(error) => error.root(),
    };
    match error {
        CallError::BreakerOpen { .. }
        | CallError::SwitchedOff { .. }
        | CallError::Unready { .. }
        | CallError::Timeout { waiting_for: Stage::Turn | Stage::Start, .. } => None,
        CallError::Timeout { waiting_for: Stage::Connection, .. } => Some(Sign::Gone),
        _ => match error.kind() {
            Kind::Unavailable => Some(Sign::Gone),
            Kind::Timeout | Kind::Internal => Some(Sign::Silent),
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

    fn gone() -> Result<Response<Body>, CallError> {
        let source = io::ErrorKind::ConnectionRefused.into();
        Err(CallError::Connect { target: "shop".to_owned(), source })
    }

    fn late() -> Result<Response<Body>, CallError> {
        Err(CallError::Timeout { target: "shop".to_owned(), waiting_for: Stage::Answer })
    }

    fn well() -> Result<Response<Body>, CallError> {
        Ok(Response::new(body::empty()))
    }

    #[test]
    fn a_target_that_cannot_be_reached_is_left_alone_on_all_paths() {
        let target = target();
        for number in 0..3 {
            assert!(target.in_charge(Mono(1)).is_none(), "{number}");
            target.weigh(&gone(), &format!("/orders/{number}"), Mono(1));
        }
        let breaker = target.in_charge(Mono(2)).expect("it is open");
        assert!(breaker.enter(Mono(2)).is_err());
        // The first call when it is time to look is the probe, and its answer lets the others through.
        let later = Mono(2).plus(BreakerSettings::default().timeout);
        let probe = target.in_charge(later).expect("it is half open");
        probe.enter(later).unwrap().report(outrigger_resilience::Outcome::Success, later);
        assert!(target.in_charge(later).is_none());
    }

    #[test]
    fn a_path_that_hangs_is_no_reason_to_leave_others_alone() {
        let target = target();
        for _ in 0..100 {
            target.weigh(&late(), "/report", Mono(1));
        }
        assert!(target.in_charge(Mono(1)).is_none());
        for path in ["/orders/1", "/orders/2"] {
            target.weigh(&late(), path, Mono(1));
        }
        assert!(target.in_charge(Mono(1)).is_some());
    }

    #[test]
    fn answers_between_failures_count_and_cost_nothing_when_all_is_well_again() {
        let target = target();
        for _ in 0..10 {
            target.weigh(&gone(), "/a", Mono(1));
            target.weigh(&well(), "/b", Mono(1));
        }
        assert!(target.in_charge(Mono(1)).is_none());
        assert_ne!(target.watched_until.load(super::Relaxed), 0);
        target.weigh(&well(), "/b", Mono(1).plus(Duration::from_secs(61)));
        assert_eq!(target.watched_until.load(super::Relaxed), 0);
    }
}
