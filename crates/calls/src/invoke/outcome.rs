//! Classification of outcomes: what the end of an attempt means for its policy, and the end of a call for its caller.
//!
//! | an attempt ended with | is reported as |
//! |---|---|
//! | an answer | its status, with what it says on trying again; a status that only says what is wrong with the request ([`FAILURES`]) as success, unless the policy's retry says otherwise |
//! | a refusal for want of room: a limit, a bulkhead, a queue that is full | the same refusal as an app elsewhere would word it: 429 or 503, over gRPC `RESOURCE_EXHAUSTED`, with `Retry-After` |
//! | the caller's own fault | nothing about the callee |
//! | no answer | a failure |
//!
//! So it makes no difference whether an app refuses itself, or the runtime beside it does, or in which process that is.

use super::{CallPolicy, RETRY, grpc};
use crate::{Body, CallError, Phase};
use http::{HeaderValue, Response, StatusCode};
use outrigger_kernel::{Kind, World};
use outrigger_resilience::{
    Called, Class, GaveUp, Matching, Pushback, Reach, Report, reason::RATE_LIMITED,
};
use std::sync::LazyLock;

/// The statuses that tell of a failure, where a policy does not say which do. The others are the callee's answer to a
/// request that it did not like (a wrong password, a key that is not there), and the next one may be good.
pub static FAILURES: LazyLock<Matching> = LazyLock::new(|| Matching {
    http: Some(vec![408..=408, 429..=429, 500..=599]),
    // Unknown, deadline exceeded, exhausted, aborted, unimplemented, internal, unavailable, data loss.
    grpc: Some(vec![2..=2, 4..=4, 8..=8, 10..=10, 12..=15]),
});

/// Says what an answer means, by the protocol it came over.
pub(crate) type Classify = fn(&Response<Body>) -> Class;

impl CallPolicy {
    /// What the end of an attempt means.
    pub(crate) fn report(
        &self,
        ended: &Result<Response<Body>, CallError>,
        classify: Classify,
        replayable: bool,
        world: &dyn World,
    ) -> Report {
        let error = match ended {
            Ok(answer) => return self.answered(answer, classify, replayable, world),
            Err(error) => error,
        };
        let report = match error.kind() {
            Kind::Exhausted => self.answered(&refusal(error), classify, replayable, world),
            Kind::Invalid | Kind::Forbidden => Class::Ignored.into(),
            _ if replayable => Class::Failure.into(),
            _ => Class::Permanent.into(),
        };
        let reach = if error.nothing_sent() { Reach::NotSent } else { Reach::Sent };
        Report { reach, ..report }
    }

    fn answered(
        &self,
        answer: &Response<Body>,
        classify: Classify,
        replayable: bool,
        world: &dyn World,
    ) -> Report {
        let class = classify(answer);
        if class == Class::Success || (self.policy().retry.is_none() && !FAILURES.has(class)) {
            return Class::Success.into();
        }
        let mut report = Report::from(class);
        if self.heeds_pushback() {
            let header = |name: &str| answer.headers().get(name)?.to_str().ok();
            report.pushback = Pushback::read(header, world.wall());
        }
        if !replayable {
            // A stream is not sent again, but the breaker is to know what its user counts as a failure.
            report.class = match &self.policy().retry {
                Some(retry) if !retry.matching.has(class) => Class::Success,
                // The status tells overload from other failures.
                _ if report.overloaded() => class,
                _ => Class::Permanent,
            };
        }
        report
    }

    /// A call's end, with what its caller has to know of it.
    pub(crate) fn settled(
        &self,
        called: Called<Result<Response<Body>, CallError>>,
        target: &str,
    ) -> Result<Response<Body>, CallError> {
        let Called { result, attempts, pushback, .. } = called;
        let ended = result.unwrap_or_else(|gave_up| Err(self.gave_up(target, gave_up)));
        // What can be done was done, so that the hops before need not try again.
        if pushback != Pushback::No || attempts == 0 {
            return ended;
        }
        match ended {
            Ok(mut answer) => {
                answer.headers_mut().insert(RETRY, HeaderValue::from_static("no"));
                Ok(answer)
            }
            Err(error) => Err(CallError::Tried { attempts, source: Box::new(error) }),
        }
    }

    fn gave_up(&self, target: &str, why: GaveUp) -> CallError {
        let target = target.to_owned();
        let waiting_for = match why {
            GaveUp::Open(open) => return CallError::BreakerOpen { target, open },
            GaveUp::NotAdmitted { reason, retry_after } => {
                let quota = self.policy().rate.filter(|_| reason == RATE_LIMITED);
                return CallError::NotAdmitted { target, reason, retry_after, quota };
            }
            GaveUp::DeadlinePassed { attempts: 0 } => Phase::Start,
            GaveUp::TimedOut { .. } | GaveUp::DeadlinePassed { .. } => Phase::Answer,
        };
        CallError::Timeout { target, waiting_for }
    }
}

/// A refusal for want of room, as its caller would be told of it: one answer that means the same over HTTP and gRPC.
fn refusal(error: &CallError) -> Response<Body> {
    let limited = error.is_over_limit();
    let mut answer = grpc::refused(error);
    *answer.status_mut() =
        if limited { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::SERVICE_UNAVAILABLE };
    answer
}

/// What an HTTP status means.
pub(crate) fn http_class(answer: &Response<Body>) -> Class {
    match answer.status().as_u16() {
        200..=399 => Class::Success,
        status => Class::Http(status),
    }
}

/// What a gRPC status means. A verdict without messages comes in the headers, where it can still be retried.
pub(crate) fn grpc_class(answer: &Response<Body>) -> Class {
    let status = answer.headers().get(grpc::GRPC_STATUS).and_then(|value| value.to_str().ok());
    match status.map(str::parse::<u16>) {
        None | Some(Ok(0)) if answer.status().is_success() => Class::Success,
        Some(Ok(code)) => Class::Grpc(code),
        _ => Class::Http(answer.status().as_u16()),
    }
}

#[cfg(test)]
mod tests {
    use super::{Classify, grpc_class, http_class};
    use crate::{CallError, CallPolicy, grpc::Code};
    use http::{HeaderValue, header::RETRY_AFTER};
    use outrigger_kernel::Kind;
    use outrigger_resilience::{
        Class, Policy, Pushback, Quota, Reach, Report, Restraint, ThrottleSettings,
    };
    use outrigger_sim::SimWorld;
    use std::time::Duration;

    /// The ways in which a callee, or the runtime beside it, refuses for want of room.
    fn refusals() -> [(CallError, u16, u64); 4] {
        let not_admitted = |quota| CallError::NotAdmitted {
            target: "app".to_owned(),
            reason: "bulkhead.full",
            retry_after: Some(Duration::from_secs(3)),
            quota,
        };
        let relayed = CallError::Relayed {
            kind: Kind::Exhausted,
            code: Code::ResourceExhausted,
            nothing_sent: true,
            reason: "full".to_owned(),
            advice: vec![(RETRY_AFTER, HeaderValue::from_static("3"))],
        };
        let full = CallError::Overloaded { target: "app".to_owned(), limit: 1, waiting: 1 };
        [
            (not_admitted(None), 503, 3),
            (not_admitted(Some(Quota::new(1, Duration::from_secs(3)))), 429, 3),
            (relayed, 503, 3),
            (full, 503, 1),
        ]
    }

    fn report(policy: Policy, error: CallError, class: Classify, replayable: bool) -> Report {
        CallPolicy::new(policy, 1).report(&Err(error), class, replayable, &*SimWorld::new(1))
    }

    #[tokio::test]
    async fn a_refusal_of_a_runtime_is_one_of_the_callee() {
        let ruled = || Policy { restraint: Some(Restraint::default()), ..Policy::default() };
        for replayable in [true, false] {
            for (error, status, seconds) in refusals() {
                let reported = report(ruled(), error, http_class, replayable);
                let pushback = Pushback::After(Duration::from_secs(seconds));
                let reach = Reach::NotSent;
                assert_eq!(reported, Report { class: Class::Http(status), reach, pushback });
                assert!(reported.overloaded());
            }
            for (error, ..) in refusals() {
                let reported = report(ruled(), error, grpc_class, replayable);
                assert_eq!((reported.class, reported.overloaded()), (Class::Grpc(8), true));
            }
        }
    }

    #[tokio::test]
    async fn an_answer_that_the_request_is_wrong_is_no_failure() {
        let (policy, world) = (CallPolicy::new(Policy::default(), 1), SimWorld::new(1));
        let reported = |status: u16| {
            let mut answer = http::Response::new(crate::body::empty());
            *answer.status_mut() = http::StatusCode::from_u16(status).unwrap();
            policy.report(&Ok(answer), http_class, true, &*world).class
        };
        for status in [400, 401, 403, 404, 409, 422] {
            assert_eq!(reported(status), Class::Success, "{status}");
        }
        for status in [408, 429, 500, 501, 503] {
            assert_eq!(reported(status), Class::Http(status));
        }
        assert!(super::FAILURES.has(Class::Grpc(14)) && !super::FAILURES.has(Class::Grpc(5)));
    }

    #[tokio::test]
    async fn a_throttle_hears_of_overload_without_a_retry_with_rules() {
        let throttled = Policy { throttle: Some(ThrottleSettings::default()), ..Policy::default() };
        let mut answer = http::Response::new(crate::body::empty());
        *answer.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
        answer.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("2"));
        let answer = Ok(answer);
        let reported = |policy| {
            CallPolicy::new(policy, 1).report(&answer, http_class, true, &*SimWorld::new(1))
        };
        assert!(reported(throttled).overloaded());
        assert_eq!(reported(Policy::default()).pushback, Pushback::None, "it asks for no pushback");
    }
}
