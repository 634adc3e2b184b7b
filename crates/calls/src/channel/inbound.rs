//! Inbound limits of an app, for all its callers: a rate limit and a bulkhead, which refuses the least critical calls first.
//!
//! ```text
//!   invocation --> out of time? --> rate limit --> bulkhead, by criticality --> the app's own channel
//! ```
//!
//! A caller's policies protect callers; these protect the app, so they are enforced where the app runs, after the
//! access list. A call past its deadline is dropped here, with or without a policy: its response would be useless.
//! Health probes and event deliveries bypass the limits: probes must not fail because the app is busy, and events come
//! only as fast as the app takes them.

use super::{
    CallPolicy,
    outcome::{grpc_class, http_class},
    response::busy_until_end,
};
use crate::{
    AppChannel, Body, CallError, Target, Timeouts,
    http_client::{Outgoing, is_grpc},
};
use http::{HeaderName, HeaderValue, Response};
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_resilience::{
    Bulkhead, CallContext, Class, Incoming, PolicyState, Report, Stack, header,
};
use std::time::Duration;

/// The limits of one app.
#[derive(Debug)]
pub struct Inbound {
    app_id: String,
    policy: CallPolicy,
}

impl Inbound {
    /// The limits of the app `app_id`: of `policy`, the rate limit and the bulkhead.
    #[must_use]
    pub fn new(app_id: &str, policy: CallPolicy) -> Self {
        Self { app_id: app_id.to_owned(), policy }
    }

    /// The policy.
    #[must_use]
    pub fn policy(&self) -> &CallPolicy {
        &self.policy
    }

    /// Carries over the state of `old`, which these limits replace.
    #[must_use]
    pub fn with_state_of(self, old: &Self) -> Self {
        Self { policy: self.policy.with_state_of(&old.policy), ..self }
    }
}

impl AppChannel {
    /// Sends an invocation under the app's inbound limits.
    pub(crate) async fn send_with_limits(
        &self,
        Inbound { app_id, policy }: &Inbound,
        request: &mut Outgoing,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        let world = &*self.world;
        let now = self.world.mono();
        let classify = if is_grpc(&request.head.headers) { grpc_class } else { http_class };
        let context = context(request, timeouts.due(), now);
        let counted = policy.count(request, app_id, now)?;
        let state = policy.state("", request, now);
        let mut request = Some(request);
        let bulkhead = state.bulkhead();
        let stack = Stack::new(world, policy.policy(), &state);
        let called = stack.call(
            context,
            &(),
            |result: &Result<Response<Body>, CallError>| match result {
                Ok(response) => Report::from(classify(response)),
                Err(error) if error.is_failure() => Report::from(Class::Failure),
                Err(_) => Report::from(Class::Ignored),
            },
            |_, ()| {
                let request = request.take();
                async move {
                    let Some(request) = request else {
                        return Err(CallError::RequestBody("it was sent before".into()));
                    };
                    let response = self.send_to_app(request, timeouts).await?;
                    Ok(busy_until_end(response, bulkhead, None))
                }
            },
        );
        let mut response = policy.final_result(called.await, app_id, None)?;
        if let Some(counted) = counted {
            counted.write_headers(&mut response);
        }
        // While the app is overloaded, announce the shedding level, so that callers do not send calls that would be
        // refused.
        let level = bulkhead.map_or(0, Bulkhead::level);
        if level > 0 {
            response.headers_mut().insert(LEVEL, HeaderValue::from(level));
        }
        Ok(response)
    }
}

const LEVEL: HeaderName = HeaderName::from_static(header::LEVEL);

/// Passes the shedding level that a response announces to the throttle. Only for an app with a single instance: one of
/// several reports only its own load, and external services do not know this runtime's criticality levels.
pub(crate) fn apply_shed_level(
    result: &Result<Response<Body>, CallError>,
    target: &Target,
    state: &PolicyState,
    world: &dyn World,
) {
    let (Some(throttle), Ok(response), Target::App(instances)) = (state.throttle(), result, target)
    else {
        return;
    };
    let announced =
        response.headers().get(LEVEL).and_then(|value| value.to_str().ok()?.parse().ok());
    if let Some(level) = announced.filter(|_| instances.channels().len() == 1) {
        throttle.record_shed_level(level, world.mono());
    }
}

fn context(request: &Outgoing, due: Option<Deadline>, now: Mono) -> CallContext {
    let header = |name: &str| request.head.headers.get(name)?.to_str().ok();
    // The headers are trusted: the caller's runtime has admitted the request, and they carry the context of its caller.
    let method = request.head.method.as_str();
    let incoming = Incoming { method, limit: Duration::MAX, trusted: true };
    let context = CallContext::read(&incoming, header, now);
    let announced = [due, request.budget].into_iter().flatten().min();
    let deadline = announced.map_or(context.deadline, |due| context.deadline.earliest(due));
    CallContext { deadline, ..context }
}
