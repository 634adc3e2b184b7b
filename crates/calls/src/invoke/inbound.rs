//! Inbound limits of an app, for all its callers: a rate limit and a bulkhead, which refuses the least critical calls first.
//!
//! ```text
//!   invocation --> out of time? --> rate limit --> bulkhead, by criticality --> the app's own channel
//! ```
//!
//! A caller's policies protect callers; these protect the app, so they are held where the app runs, after the access list.
//! Work whose time is over is dropped here, policy or none: its answer is of no use. Health probes and deliveries of events
//! do not pass: the former must not fail because the app is busy, the latter come as fast as the app takes them.

use super::{
    CallPolicy, Outgoing, Timeouts, is_grpc,
    outcome::{grpc_class, http_class},
    response::busy_until_end,
};
use crate::{AppChannel, AppTarget, Body, CallError, Phase, Target, opaque::Opaque};
use http::{HeaderName, HeaderValue, Response, request::Parts};
use outrigger_kernel::{BoxFuture, Deadline, Mono, World};
use outrigger_resilience::{
    Bulkhead, CallContext, Class, Incoming, PolicyState, Report, Stack, header,
};
use std::{sync::Arc, time::Duration};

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

    /// The same with what `old`, whose place it takes, remembers.
    #[must_use]
    pub fn keeping(self, old: &Self) -> Self {
        Self { policy: self.policy.keeping(&old.policy), ..self }
    }
}

/// Sees the head of every invocation before the app does, and may change or answer it.
pub trait RequestFilter: Send + Sync {
    /// Lets it pass, changed or not, or answers in the app's place.
    fn pass<'a>(&'a self, head: &'a mut Parts) -> BoxFuture<'a, Option<Response<Body>>>;
}

/// Sees every answer that an app gives to an invocation, before its caller does.
pub type ResponseHook = Box<dyn Fn(&mut Response<Body>) + Send + Sync>;

impl AppChannel {
    /// Shows the app's answers to `hook`. The first one stays.
    pub fn on_response(&self, hook: ResponseHook) {
        drop(self.response_hook.set(hook));
    }

    /// Replaces what invocations pass before the app's own limits.
    pub fn set_request_filter(&self, request_filter: Option<Arc<dyn RequestFilter>>) {
        self.request_filter.store(request_filter.map(Arc::new));
    }

    /// Replaces the app's own limits.
    pub fn set_inbound(&self, inbound: Option<Arc<Inbound>>) {
        self.inbound.store(inbound.map(|inbound| Arc::new(Opaque::new(inbound))));
    }

    /// The app's own limits.
    #[must_use]
    pub fn inbound(&self) -> Option<Arc<Inbound>> {
        self.inbound.load().as_ref().map(|inbound| Arc::clone(&***inbound))
    }

    /// An invocation, which passes the app's own limits.
    pub(super) async fn invoked(
        &self,
        request: &mut Outgoing,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        if timeouts.due().is_some_and(|due| due.expired(self.world.mono())) {
            let AppTarget { host, port, .. } = self.target();
            let target = format!("{host}:{port}");
            return Err(CallError::Timeout { target, waiting_for: Phase::Start });
        }
        let request_filter = self.request_filter.load().as_deref().map(Arc::clone);
        if let Some(request_filter) = request_filter
            && let Some(answer) = request_filter.pass(&mut request.head).await
        {
            return Ok(answer);
        }
        match self.inbound() {
            None => self.asked(request, timeouts).await,
            // On the heap, so that apps without such limits, which are most, need no room for it.
            Some(inbound) => Box::pin(self.limited(&inbound, request, timeouts)).await,
        }
    }

    async fn asked(
        &self,
        request: &mut Outgoing,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        let trace = request.head.headers.get(header::TRACE).cloned();
        let mut answer = self.exchange(request, timeouts).await?;
        if let Some(hook) = self.response_hook.get() {
            hook(&mut answer);
        }
        self.no_retry.mark(trace.as_ref(), &mut answer, &*self.world);
        Ok(answer)
    }

    async fn limited(
        &self,
        Inbound { app_id, policy }: &Inbound,
        request: &mut Outgoing,
        timeouts: Timeouts,
    ) -> Result<Response<Body>, CallError> {
        let (world, now) = (&*self.world, self.world.mono());
        let classify = if is_grpc(&request.head.headers) { grpc_class } else { http_class };
        let context = context(request, timeouts.due(), now);
        let counted = policy.count(request, app_id, now)?;
        let state = policy.state("", request, now);
        let (mut request, bulkhead) = (Some(request), state.bulkhead());
        let stack = Stack::new(world, policy.policy(), &state);
        let called = stack.call(
            context,
            &(),
            |ended: &Result<Response<Body>, CallError>| match ended {
                Ok(answer) => Report::from(classify(answer)),
                Err(error) if error.is_failure() => Report::from(Class::Failure),
                Err(_) => Report::from(Class::Ignored),
            },
            |_, ()| {
                let request = request.take();
                async move {
                    let Some(request) = request else {
                        return Err(CallError::RequestBody("it was sent before".into()));
                    };
                    let answer = self.asked(request, timeouts).await?;
                    Ok(busy_until_end(answer, bulkhead, None))
                }
            },
        );
        let mut answer = policy.settled(called.await, app_id)?;
        if let Some(counted) = counted {
            counted.tell(&mut answer);
        }
        // Says which calls need not even be sent, while the app is asked for more than it manages.
        let level = bulkhead.map_or(0, Bulkhead::level);
        if level > 0 {
            answer.headers_mut().insert(LEVEL, HeaderValue::from(level));
        }
        Ok(answer)
    }
}

const LEVEL: HeaderName = HeaderName::from_static(header::LEVEL);

/// Believes what an answer says of the calls that need not be sent. One of several instances speaks for itself alone, and a
/// service outside does not know our ranks.
pub(crate) fn heed_level(
    ended: &Result<Response<Body>, CallError>,
    target: &Target,
    state: &PolicyState,
    world: &dyn World,
) {
    let (Some(throttle), Ok(answer), Target::App(instances)) = (state.throttle(), ended, target)
    else {
        return;
    };
    let announced = answer.headers().get(LEVEL).and_then(|value| value.to_str().ok()?.parse().ok());
    if let Some(level) = announced.filter(|_| instances.channels().len() == 1) {
        throttle.told(level, world.mono());
    }
}

fn context(request: &Outgoing, due: Option<Deadline>, now: Mono) -> CallContext {
    let header = |name: &str| request.head.headers.get(name)?.to_str().ok();
    // A request that gets here was let through as its caller's, and says what that was told by its own caller.
    let method = request.head.method.as_str();
    let incoming = Incoming { method, limit: Duration::MAX, trusted: true };
    let context = CallContext::read(&incoming, header, now);
    let announced = [due, request.budget].into_iter().flatten().min();
    let deadline = announced.map_or(context.deadline, |due| context.deadline.earliest(due));
    CallContext { deadline, ..context }
}
