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

use super::{AppChannel, in_flight::busy_until_end};
use crate::{
    Body, CallError, CallerLimits, Timeouts,
    grpc_wire::is_grpc,
    http_client::Outgoing,
    marks::LEVEL,
    outcome::{final_result, grpc_class, http_class},
};
use http::{HeaderValue, Response};
use outrigger_kernel::{Deadline, Mono};
use outrigger_resilience::{
    Bulkhead, CallContext, Class, Incoming, Policy, PolicyState, Report, Stack, Watch,
};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The limits of one app, with their state.
#[derive(Debug)]
pub struct Inbound {
    app_id: String,
    policy: Policy,
    state: PolicyState,
    caller_limits: CallerLimits,
    watch: OnceLock<Arc<dyn Watch>>,
}

impl Inbound {
    /// The limits of the app `app_id`: the rate limit and the bulkhead of `policy` for all callers together, and
    /// `caller_limits` for each.
    #[must_use]
    pub fn new(app_id: &str, policy: Policy, caller_limits: CallerLimits, seed: u64) -> Self {
        let state = PolicyState::seeded(&policy, seed);
        Self { app_id: app_id.to_owned(), policy, state, caller_limits, watch: OnceLock::new() }
    }

    /// Takes over the state of `old`, which these limits replace, for each part whose settings have not changed.
    #[must_use]
    pub fn with_state_of(self, old: &Self) -> Self {
        Self {
            state: old.state.carried_over(&old.policy, &self.policy),
            caller_limits: self.caller_limits.with_state_of(&old.caller_limits),
            watch: OnceLock::new(),
            ..self
        }
    }

    /// Sets the watch that is notified of refusals. `make` runs only if there is none yet.
    pub fn watch_with(&self, make: impl FnOnce() -> Arc<dyn Watch>) {
        self.watch.get_or_init(make);
    }

    /// Whether a limit needs the caller, or the method name inside a message.
    pub(crate) fn needs_call_info(&self) -> bool {
        self.caller_limits.need_call_info()
    }

    /// The state for a call, with the bulkhead of the request's caller.
    fn state(&self, request: &Outgoing, now: Mono) -> PolicyState {
        let mut state = self.state.clone();
        if let Some(cell) = self.caller_limits.cell(request, now) {
            state = state.with_bulkhead(Some(cell));
        }
        match self.watch.get() {
            Some(watch) => state.watched_by(Arc::clone(watch)),
            None => state,
        }
    }
}

impl AppChannel {
    /// Sends an invocation under the app's inbound limits.
    pub(super) async fn send_with_limits(
        &self,
        inbound: &Inbound,
        request: &mut Outgoing,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        // A limit may be by any header.
        request.merge_added();
        let Inbound { app_id, policy, caller_limits, watch, .. } = inbound;
        let world = &*self.world;
        let now = self.world.mono();
        let classify = if is_grpc(&request.head.headers) { grpc_class } else { http_class };
        let context = context(request, timeouts.due(), now);
        let counted = caller_limits.count(request, app_id, watch.get(), now)?;
        let state = inbound.state(request, now);
        let mut request = Some(request);
        let bulkhead = state.bulkhead();
        let stack = Stack::new(world, policy, &state);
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
                    let response = self.send_to_app(request, &timeouts).await?;
                    Ok(busy_until_end(response, bulkhead, None))
                }
            },
        );

        let mut response = final_result(policy, called.await, app_id)?;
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
