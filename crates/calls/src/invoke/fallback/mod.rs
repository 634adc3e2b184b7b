//! Fallback for calls that have failed after all attempts: the last good response, another target, or a constant.
//!
//! ```text
//!   call --- good ----------------------------------------------> its answer (kept, if there is that step)
//!        --- refused by the callee (access rules, 4xx) ---------> the refusal, as it is
//!        --- failed (none, or 5xx) --> step --> step --> ... --> an answer, marked; else the failure, as it is
//! ```
//!
//! The fallback is the outermost layer: it runs after the cache and after all attempts, so it hides nothing from
//! retries, breakers or statistics. Every response that is not the target's own is marked with `outrigger-degraded`.
//!
//! If the fallback names a feature flag, the call is not made while that flag is on, and counts as failed: the kill
//! switch of a dependency.
//!
//! gRPC works the same way, with its own steps ([`GrpcFallback`](crate::GrpcFallback)), because it differs in three things: a call does not
//! say whether it is safe, the status codes differ, and an HTTP response is not a valid gRPC response.
//!
//! The invariant: a call that the callee refused stays refused, and a non-idempotent call is not sent elsewhere once it
//! may have been executed.

mod last_good;
mod replayable;

use super::{HeaderEdits, Invocation, Invoker, check_access, policy::CallPolicy};
use crate::{
    Body, CallError, NEVER, Target, body,
    fallback::{CallFallback, StaticAnswer, mark, mark_switched_off},
    http_client::timeout_headers::{named_deadline, rewrite_timeout_headers},
    outcome::CallKind,
};
use http::{HeaderMap, HeaderValue, Method, Response, header};
use last_good::LastGoodKey;
use outrigger_kernel::{BoxFuture, Deadline};
use outrigger_resilience::{Degraded, FallbackPosition, Step, reason};
use replayable::ReplayableBody;
use std::{fmt, sync::Arc, time::Duration};

/// An alternate target, and how to call it.
#[derive(Debug)]
pub struct Alternate<'a> {
    /// The target.
    pub target: Target,
    /// Its own policy.
    pub policy: Option<Arc<CallPolicy>>,
    /// The header edits for calls to it.
    pub edits: HeaderEdits<'a>,
}

/// Resolves the alternate targets of fallbacks by name.
pub trait Alternates: fmt::Debug + Send + Sync {
    /// Resolves the target `name` for a call with these headers; a lookup may take until `deadline`.
    ///
    /// # Errors
    /// When there is no such target that can be called.
    fn find<'f>(
        &'f self,
        name: &'f str,
        headers: &HeaderMap,
        deadline: Deadline,
    ) -> BoxFuture<'f, Result<Alternate<'f>, CallError>>;
}

/// A failed call, with the data that the fallback steps need.
struct FailedCall<'a> {
    result: Result<Response<Body>, CallError>,
    deadline: Deadline,
    key: Option<LastGoodKey>,
    /// A copy of the call and its replayable body, for an alternate target.
    retry: Option<(Invocation<'a>, ReplayableBody)>,
}

/// An extension of a fallback's response: how the call itself has failed.
#[derive(Clone, Debug)]
pub struct ReplacedFailure(pub String);

impl ReplacedFailure {
    fn of(result: &Result<Response<Body>, CallError>) -> Self {
        Self(
            match result
                .as_ref()
                .map(|response| (response.headers().get("grpc-status"), response.status()))
            {
                Ok((Some(code), _)) => format!("gRPC status {}", code.to_str().unwrap_or_default()),
                Ok((None, status)) => status.to_string(),
                Err(error) => error.to_string(),
            },
        )
    }
}

/// The error for a call that `flag` switches off; `Err` if the access list denies the call.
fn switched_off(
    policy: &CallPolicy,
    call: &Invocation<'_>,
    flag: &str,
) -> Result<CallError, CallError> {
    // A denied caller must not get the responses stored for others.
    check_access(call)?;
    policy.report_decision(reason::FALLBACK_FLAGGED);
    Ok(CallError::SwitchedOff { target: call.target.id().to_owned(), flag: flag.to_owned() })
}

impl Invoker {
    /// Makes a call, and runs the fallback steps if it fails.
    pub(crate) async fn with_fallback(
        &self,
        policy: &CallPolicy,
        fallback: &CallFallback,
        kind: CallKind,
        mut call: Invocation<'_>,
    ) -> Result<Response<Body>, CallError> {
        let world = self.world();
        let is_http = kind == CallKind::Http;
        // Read the deadline once, here, so that an alternate target gets only the time left. For gRPC it is read
        // already.
        if is_http && let Some(named) = named_deadline(&call.headers, world.mono()) {
            call.timeouts = call.timeouts.answer_by(named);
        }

        let deadline = call.timeouts.ends(world).unwrap_or(NEVER);
        let is_safe = match kind {
            CallKind::Http => call.method == Method::GET,
            CallKind::Grpc => fallback.settings().grpc.is_safe(call.path),
        };
        let steps = fallback.steps(kind).steps();
        let keeps_last_good =
            is_safe && steps.iter().any(|step| matches!(step, Step::LastGood { .. }));
        let has_alternate = steps.iter().any(|step| matches!(step, Step::Alternate { .. }));
        let body = if has_alternate || (keeps_last_good && !is_http) {
            ReplayableBody::of(&mut call.body)
        } else {
            None
        };
        let message = if is_http { None } else { body.clone() };
        let key = (keeps_last_good && (is_http || message.is_some()))
            .then(|| LastGoodKey::of(&call, message));
        let mut retry = match body {
            Some(body) if has_alternate && call.alternates.is_some() => {
                Some((copy_call(&call, body::empty()), body))
            }
            _ => None,
        };

        let is_repeatable = match policy.context(&call, world.mono()).idempotency {
            // Another target does not know the keys of the first.
            outrigger_resilience::Idempotency::Key => is_safe || call.method.is_idempotent(),
            other => is_safe || other.repeatable(),
        };
        let flag = fallback.flag_on();
        let result = match flag {
            None => self.call_target(kind, call).await,
            Some(flag) => Err(switched_off(policy, &call, flag)?),
        };
        let has_failed = match &result {
            Ok(response) => fallback.is_failure(kind, response),
            Err(error) => error.is_failure(),
        };
        if !has_failed {
            return Ok(last_good::keep(fallback, key, result?, world));
        }

        let may_resend = is_repeatable || result.as_ref().is_err_and(CallError::nothing_sent);
        if !may_resend {
            retry = None;
        }
        let cause = ReplacedFailure::of(&result);
        let failed = FailedCall { result, deadline, key, retry };
        let mut response = self.run_steps(policy, fallback, kind, failed).await?;
        response.extensions_mut().insert(cause);
        if let Some(flag) = flag {
            mark_switched_off(&mut response, flag);
        }
        Ok(response)
    }

    /// Runs the steps until one has a response; otherwise returns the original failure.
    async fn run_steps(
        &self,
        policy: &CallPolicy,
        fallback: &CallFallback,
        kind: CallKind,
        failed: FailedCall<'_>,
    ) -> Result<Response<Body>, CallError> {
        let FailedCall { mut result, deadline, key, retry } = failed;
        let world = self.world();
        let last_response = match key {
            Some(key) => key.last_good(fallback, deadline, world).await,
            None => None,
        };
        let mut at = FallbackPosition::default();
        loop {
            let stored_at = last_response.as_ref().map(|(at, _)| *at);
            match fallback.steps(kind).next(&mut at, world.mono(), deadline, stored_at) {
                None => {
                    policy.report_decision(reason::FALLBACK_EXHAUSTED);
                    return result;
                }
                Some(Degraded::LastGood(age)) => {
                    let Some((_, response)) = &last_response else { continue };
                    policy.report_decision(reason::FALLBACK_LAST_GOOD);
                    return Ok(last_good_response(response, age));
                }
                Some(Degraded::Answer(response)) => {
                    policy.report_decision(reason::FALLBACK_ANSWER);
                    return Ok(response.to_response("static"));
                }
                Some(Degraded::Alternate(name)) => {
                    let copy = retry.as_ref();
                    let copy = copy.and_then(|(call, body)| Some(copy_call(call, body.replay()?)));
                    let Some(call) = copy else { continue };
                    let is_write = !call.method.is_safe();
                    let sent = self.call_alternate(call, name, deadline, kind).await;
                    let Some(sent) = sent else { continue };
                    if is_write && !sent.as_ref().is_err_and(CallError::nothing_sent) {
                        // This target may have executed the call, which the first target's error must not deny.
                        result = result.map_err(CallError::already_sent);
                    }

                    // If the alternate fails too, go on to the next step.
                    let Ok(mut response) = sent else { continue };
                    if fallback.is_failure(kind, &response) {
                        continue;
                    }
                    let name = name.replace(['"', '\\'], "");
                    mark(&mut response, &format!("alternate; target=\"{name}\""));
                    policy.report_decision(reason::FALLBACK_ALTERNATE);
                    return Ok(response);
                }
            }
        }
    }

    /// Sends the call to the alternate target `name`; `None` if there is no such target.
    async fn call_alternate(
        &self,
        mut call: Invocation<'_>,
        name: &str,
        deadline: Deadline,
        kind: CallKind,
    ) -> Option<Result<Response<Body>, CallError>> {
        let alternate = call.alternates?.find(name, &call.headers, deadline).await.ok()?;
        rewrite_timeout_headers(&mut call.headers, deadline, self.world().mono());
        let call = Invocation {
            target: &alternate.target,
            edits: alternate.edits,
            policy: alternate.policy.as_deref(),
            reconnect: None,
            timeouts: call.timeouts.answer_by(deadline),
            alternates: None,
            ..call
        };
        Some(Box::pin(self.call_target(kind, call)).await)
    }
}

/// A copy of the call with another body and no header edits.
fn copy_call<'a>(call: &Invocation<'a>, body: Body) -> Invocation<'a> {
    let method = call.method.clone();
    let headers = call.headers.clone();
    Invocation { method, headers, edits: HeaderEdits::default(), body, ..*call }
}

/// Builds the last good response, with its age in the headers.
fn last_good_response(response: &StaticAnswer, age: Duration) -> Response<Body> {
    let mut response = response.to_response(&format!("last-good; age={}", age.as_secs()));
    response.headers_mut().insert(header::AGE, HeaderValue::from(age.as_secs()));
    response
}
