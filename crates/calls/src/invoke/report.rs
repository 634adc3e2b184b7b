//! What the end of an attempt means for its policy.
//!
//! | an attempt ended with | is reported as |
//! |---|---|
//! | a response | its status, with its retry pushback; a client error (not in [`FAILURES`]) as success, unless the policy's retry says otherwise |
//! | an overload rejection: a limit, a bulkhead, a full queue | the response that a remote app would give: 429 or 503, over gRPC `RESOURCE_EXHAUSTED`, with `Retry-After` |
//! | the caller's own fault | nothing about the callee |
//! | no response | a failure |
//!
//! So it makes no difference whether an app refuses itself, or the runtime beside it does, or in which process that is.

use super::CallPolicy;
use crate::{Body, CallError, grpc_error, outcome::Classify};
use http::{Response, StatusCode};
use outrigger_kernel::{Kind, World};
use outrigger_resilience::{Class, Matching, Pushback, Reach, Report};
use std::sync::LazyLock;

/// The statuses that count as failures unless a policy lists its own. The others reject one request (a wrong password,
/// a missing key) and say nothing about the next.
pub static FAILURES: LazyLock<Matching> = LazyLock::new(|| Matching {
    http: Some(vec![408..=408, 429..=429, 500..=599]),
    // Unknown, deadline exceeded, exhausted, aborted, unimplemented, internal, unavailable, data loss.
    grpc: Some(vec![2..=2, 4..=4, 8..=8, 10..=10, 12..=15]),
});

impl CallPolicy {
    /// Converts the result of an attempt into a report for the policy.
    pub(crate) fn report(
        &self,
        result: &Result<Response<Body>, CallError>,
        classify: Classify,
        replayable: bool,
        world: &dyn World,
    ) -> Report {
        let error = match result {
            Ok(response) => return self.report_response(response, classify, replayable, world),
            Err(error) => error,
        };
        let report = match error.kind() {
            Kind::Exhausted => self.report_response(&refusal(error), classify, replayable, world),
            Kind::Invalid | Kind::Forbidden => Class::Ignored.into(),
            _ if replayable => Class::Failure.into(),
            _ => Class::Permanent.into(),
        };
        let reach = if error.nothing_sent() { Reach::NotSent } else { Reach::Sent };
        Report { reach, ..report }
    }

    fn report_response(
        &self,
        response: &Response<Body>,
        classify: Classify,
        replayable: bool,
        world: &dyn World,
    ) -> Report {
        let class = classify(response);
        if class == Class::Success || (self.policy().retry.is_none() && !FAILURES.has(class)) {
            return Class::Success.into();
        }

        let mut report = Report::from(class);
        if self.uses_pushback() {
            let header = |name: &str| response.headers().get(name)?.to_str().ok();
            report.pushback = Pushback::read(header, world.wall());
        }

        if !replayable {
            // A streamed request is not retried, but the breaker still counts the statuses that the retry matches.
            report.class = match &self.policy().retry {
                Some(retry) if !retry.matching.has(class) => Class::Success,
                // Keep the status, which distinguishes overload from other failures.
                _ if report.overloaded() => class,
                _ => Class::Permanent,
            };
        }
        report
    }
}

/// The response that a caller would get for an overload rejection; it means the same over HTTP and gRPC.
fn refusal(error: &CallError) -> Response<Body> {
    let limited = error.is_over_limit();
    let mut response = grpc_error::refused(error);
    *response.status_mut() =
        if limited { StatusCode::TOO_MANY_REQUESTS } else { StatusCode::SERVICE_UNAVAILABLE };
    response
}

#[cfg(test)]
mod tests {
    use crate::{
        CallError, CallPolicy,
        grpc_wire::Code,
        outcome::{Classify, grpc_class, http_class},
    };
    use http::{HeaderValue, header::RETRY_AFTER};
    use outrigger_kernel::Kind;
    use outrigger_resilience::{
        Class, Policy, Pushback, Quota, Reach, Report, Restraint, ThrottleSettings,
    };
    use outrigger_sim::SimWorld;
    use std::time::Duration;

    /// The errors with which a callee, or its runtime, rejects a call because of overload.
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
    async fn an_overload_rejection_by_a_runtime_counts_as_the_callees() {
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
    async fn a_client_error_is_not_a_failure() {
        let policy = CallPolicy::new(Policy::default(), 1);
        let world = SimWorld::new(1);
        let reported = |status: u16| {
            let mut response = http::Response::new(crate::body::empty());
            *response.status_mut() = http::StatusCode::from_u16(status).unwrap();
            policy.report(&Ok(response), http_class, true, &*world).class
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
    async fn a_throttle_sees_overload_without_a_retry_restraint() {
        let throttled = Policy { throttle: Some(ThrottleSettings::default()), ..Policy::default() };
        let mut response = http::Response::new(crate::body::empty());
        *response.status_mut() = http::StatusCode::SERVICE_UNAVAILABLE;
        response.headers_mut().insert(RETRY_AFTER, HeaderValue::from_static("2"));
        let response = Ok(response);
        let reported = |policy| {
            CallPolicy::new(policy, 1).report(&response, http_class, true, &*SimWorld::new(1))
        };
        assert!(reported(throttled).overloaded());
        assert_eq!(reported(Policy::default()).pushback, Pushback::None, "it asks for no pushback");
    }
}
