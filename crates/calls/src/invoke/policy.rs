//! The resiliency policy of calls to one target, and its state.
//!
//! ```text
//!   headers --CallContext--> Stack::call( attempt, attempt, .. ) --> response or error
//!      ^ deadline, criticality, attempt,          |
//!        idempotency                              +-- headers of the attempt: time left, attempt number
//! ```
//!
//! The state machines are those of `outrigger_resilience`. This file reads their input from a call's headers and writes
//! the context of each attempt; `report.rs` reports its outcome. External services get none of these headers.

use super::{Invocation, target_breaker::TargetBreaker};
use crate::{
    Body, CallError, CallFallback, CallerLimits, FaultInjection, HttpCache, Instances, NEVER,
    Target, Timeouts,
    balancing::{Balancing, InstanceBalancer, StickyBy},
    caller_limits::RateLimitHeaders,
    directory::{Requirements, Try},
    fault_injection,
    grpc_wire::GRPC_TIMEOUT,
    header_value::header_value,
    http_client::Outgoing,
};
use http::{HeaderMap, HeaderName, Response};
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_resilience::{
    Attempt, BalanceSettings, Breaker, Breakers, CallContext, FaultPlan, Forced, Headers,
    Idempotency, Incoming, Policy, PolicyState, Watch, header,
};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// The settings of a policy beyond those of `outrigger_resilience`.
#[derive(Clone, Debug, Default)]
pub struct CallOptions {
    /// Whether every call to the target may be repeated, whatever its method.
    pub repeat_all: bool,
    /// How the instances of the target are balanced; without, they are called round-robin.
    pub balance: Option<BalanceSettings>,
    /// The source of the session key for sticky balancing.
    pub sticky: Option<StickyBy>,
    /// The response cache.
    pub cache: Option<Arc<HttpCache>>,
    /// The fallback for calls whose attempts have all failed.
    pub fallback: Option<Arc<CallFallback>>,
    /// Injected faults.
    pub faults: Option<Arc<FaultInjection>>,
    /// Limits for each caller, route or header value.
    pub limits: CallerLimits,
}

/// The policy for one target, and its state: a breaker for each operation, one for the whole target, and the state of
/// the other parts, which is per target.
#[derive(Clone, Debug)]
pub struct CallPolicy {
    policy: Policy,
    /// The same without retry and hedge, for requests that cannot be replayed.
    single_attempt: Policy,
    options: CallOptions,
    state: PolicyState,
    breakers: Option<Arc<Breakers>>,
    /// Opens when the whole target is unreachable.
    target_breaker: Option<Arc<TargetBreaker>>,
    balancer: Option<Arc<InstanceBalancer>>,
    operations: usize,
    seed: u64,
    watch: OnceLock<Arc<dyn Watch>>,
}

impl CallPolicy {
    /// A policy for one target that keeps at most `operations` breakers.
    #[must_use]
    pub fn new(policy: Policy, operations: usize) -> Self {
        Self::seeded(policy, operations, 0)
    }

    /// The same, with a seed for the jitter of the breakers' open times, so that many processes do not probe at once.
    #[must_use]
    pub fn seeded(policy: Policy, operations: usize, seed: u64) -> Self {
        let breaker = policy.breaker.as_ref();
        Self {
            single_attempt: Policy { retry: None, restraint: None, hedge: None, ..policy.clone() },
            options: CallOptions::default(),
            state: PolicyState::seeded(&policy, seed),
            breakers: breaker
                .map(|settings| Breakers::new(settings.clone(), operations).seeded(seed).into()),
            target_breaker: breaker
                .map(|settings| TargetBreaker::new(settings.clone(), seed).into()),
            balancer: None,
            operations,
            seed,
            watch: OnceLock::new(),
            policy,
        }
    }

    /// Sets the options.
    #[must_use]
    pub fn with(self, options: CallOptions) -> Self {
        let balancer =
            options.balance.clone().map(|settings| InstanceBalancer::new(settings).into());
        Self { options, balancer, ..self }
    }

    /// A copy of the policy with fresh state, for another target.
    #[must_use]
    pub fn with_fresh_state(&self) -> Self {
        let limits = self.options.limits.with_fresh_state(self.seed);
        Self::seeded(self.policy.clone(), self.operations, self.seed)
            .with(CallOptions { limits, ..self.options.clone() })
    }

    /// A copy of the policy that takes over the state of `old`, which it replaces, for each part whose settings have
    /// not changed.
    #[must_use]
    pub fn with_state_of(&self, old: &Self) -> Self {
        let mut new = Self { watch: OnceLock::new(), ..self.clone() };
        new.state = old.state.carried_over(&old.policy, &self.policy);
        new.options.limits = self.options.limits.with_state_of(&old.options.limits);
        if let Some((settings, previous)) = self.options.balance.as_ref().zip(old.balancer.as_ref())
        {
            previous.configure(settings.clone());
            new.balancer = Some(Arc::clone(previous));
        }
        if let Some((cache, previous)) = self.options.cache.as_ref().zip(old.options.cache.as_ref())
        {
            cache.adopt(previous);
        }

        let fallbacks = self.options.fallback.as_ref().zip(old.options.fallback.as_ref());
        if let Some((fallback, previous)) = fallbacks {
            fallback.adopt(previous);
        }

        // Edited faults start again; unchanged ones keep their end time.
        if let Some((faults, previous)) =
            self.options.faults.as_ref().zip(old.options.faults.as_ref())
            && faults.settings() == previous.settings()
        {
            new.options.faults.clone_from(&old.options.faults);
        }

        if self.policy.breaker == old.policy.breaker && self.operations == old.operations {
            new.breakers.clone_from(&old.breakers);
            new.target_breaker.clone_from(&old.target_breaker);
        } else if let Some(forced) = old.forced() {
            // An operator's override of the breakers survives a reload.
            new.force(Some(forced), Mono(0));
        }
        new
    }

    /// Whether the policy has no effect on calls.
    #[must_use]
    pub fn is_idle(&self) -> bool {
        let CallOptions { balance, cache, fallback, faults, limits, .. } = &self.options;
        self.policy.is_idle()
            && balance.is_none()
            && cache.is_none()
            && fallback.is_none()
            && faults.is_none()
            && limits.is_idle()
    }

    /// The policy.
    #[must_use]
    pub fn policy(&self) -> &Policy {
        &self.policy
    }

    /// Sets the watch that is notified of the policy's decisions. `make` runs only if there is none yet.
    pub fn watch_with(&self, make: impl FnOnce() -> Arc<dyn Watch>) {
        self.watch.get_or_init(make);
    }

    /// The breakers, by path.
    #[must_use]
    pub fn breakers(&self) -> Option<&Breakers> {
        self.breakers.as_deref()
    }

    /// The breaker for all paths, which opens when the target cannot be reached.
    #[must_use]
    pub fn target_breaker(&self) -> Option<&Breaker> {
        self.target_breaker.as_ref().map(|target_wide| target_wide.breaker())
    }

    /// Forces the state of all breakers, or with `None` ends the override. Returns whether there are any breakers.
    pub fn force(&self, forced: Option<Forced>, now: Mono) -> bool {
        if let Some(target_wide) = &self.target_breaker {
            target_wide.breaker().force(forced, now);
        }
        self.breakers.as_ref().inspect(|breakers| breakers.force(forced, now)).is_some()
    }

    /// The state that an operator forced on the breakers.
    #[must_use]
    pub fn forced(&self) -> Option<Forced> {
        self.breakers.as_ref()?.forced()
    }

    /// The options.
    #[must_use]
    pub fn options(&self) -> &CallOptions {
        &self.options
    }

    /// Whether the policy can respond while the target is absent: it has a cache or a fallback.
    #[must_use]
    pub fn answers_without_target(&self) -> bool {
        self.options.cache.is_some() || self.options.fallback.is_some()
    }

    /// The faults to inject into an attempt, if any.
    pub(crate) fn faults(&self, request: &Outgoing, world: &dyn World) -> Option<FaultPlan> {
        let plan = self.options.faults.as_ref()?.plan(request, world);
        for reason in fault_injection::reasons(&plan) {
            self.report_decision(reason);
        }
        (!plan.is_empty()).then_some(plan)
    }

    /// Counts a call against the rate limit of its key, if there is one. Fails if the limit is exceeded.
    pub(crate) fn count(
        &self,
        request: &Outgoing,
        target: &str,
        now: Mono,
    ) -> Result<Option<RateLimitHeaders>, CallError> {
        self.options.limits.count(request, target, self.watch.get(), now)
    }

    /// Reports a decision to the watch.
    pub(crate) fn report_decision(&self, reason: &'static str) {
        if let Some(watch) = self.watch.get() {
            watch.decided(reason);
        }
    }

    /// The policy for a call: without retry and hedge if its request cannot be replayed.
    pub(crate) fn for_call(&self, replayable: bool) -> &Policy {
        if replayable { &self.policy } else { &self.single_attempt }
    }

    /// Whether there may be more than one attempt.
    pub(crate) fn may_repeat(&self, replayable: bool) -> bool {
        let settings = self.for_call(replayable);
        settings.retry.is_some() || settings.hedge.is_some()
    }

    /// The balancing of a call's attempts.
    pub(crate) fn balancing(
        &self,
        instances: &Arc<Instances>,
        headers: &HeaderMap,
        now: Mono,
    ) -> Balancing<'_> {
        let Some(balancer) = &self.balancer else { return Balancing::NONE };
        // `Instances::pick` keeps a session on its instance.
        if headers.contains_key(crate::marks::SESSION) {
            return Balancing::NONE;
        }
        let key = self.options.sticky.as_ref().and_then(|by| by.key(headers));
        balancer.among(instances, key, headers, now)
    }

    /// `OPERATION@VERSION`, if a call is for a version on trial. That has breakers of its own, so that it cannot cut off the others.
    pub(crate) fn on_trial(
        &self,
        operation: &str,
        instances: &Instances,
        headers: &mut HeaderMap,
        world: &dyn World,
    ) -> Option<String> {
        let (Some(breakers), Some(_)) = (&self.breakers, &instances.split) else { return None };
        let key = self.options.sticky.as_ref().and_then(|by| by.key(headers));
        let required = Requirements::of_call(headers, instances, key, Try::First);
        let on_trial = format!("{operation}@{}", required.version_on_trial()?);
        let is_open =
            breakers.get(&on_trial).status(world.mono()).phase == outrigger_resilience::Phase::Open;
        // The old version takes what that breaker would reject, unless the call is a preview.
        if is_open && !headers.contains_key(crate::marks::VERSION) {
            crate::identity::mark_as_retry(headers);
            return None;
        }
        Some(on_trial)
    }

    /// The state for a call: the breaker of `operation`, and the bulkhead of the request's caller.
    pub(crate) fn state(&self, operation: &str, request: &Outgoing, now: Mono) -> PolicyState {
        let target_wide =
            self.target_breaker.as_ref().and_then(|target_wide| target_wide.unless_closed(now));
        let breaker =
            target_wide.or_else(|| self.breakers.as_ref().map(|breakers| breakers.get(operation)));
        let mut state = self.state.clone().with_shared_breaker(breaker);
        if let Some(cell) = self.options.limits.cell(request, now) {
            state = state.with_bulkhead(Some(cell));
        }
        match self.watch.get() {
            Some(watch) => state.watched_by(Arc::clone(watch)),
            None => state,
        }
    }

    /// Records the result of a call to `operation` in the target-wide breaker.
    #[inline]
    pub(crate) fn record_result(
        &self,
        result: &Result<Response<Body>, CallError>,
        operation: &str,
        world: &dyn World,
    ) {
        if let Some(target_wide) = &self.target_breaker {
            target_wide.record_result(result, operation, world);
        }
    }

    /// Whether any part of the policy uses a callee's retry pushback. Plain timeouts, retries and breakers do not.
    pub(crate) fn uses_pushback(&self) -> bool {
        let Policy { restraint, throttle, bulkhead, .. } = &self.policy;
        restraint.is_some() || throttle.is_some() || bulkhead.is_some() || self.balancer.is_some()
    }

    /// Reads the call's context (deadline, criticality, idempotency) from its headers.
    pub(crate) fn context(&self, call: &Invocation<'_>, now: Mono) -> CallContext {
        let header = |name: &str| call.headers.get(name)?.to_str().ok();
        // Calls come from the local app, which is as trusted as this runtime.
        let method = call.method.as_str();
        let incoming = Incoming { method, limit: Duration::MAX, trusted: true };
        let context = CallContext::read(&incoming, header, now);
        match context.idempotency {
            Idempotency::Unknown if self.options.repeat_all => {
                context.idempotent(Idempotency::Declared)
            }
            _ => context,
        }
    }

    /// The deadline for all attempts together.
    pub(crate) fn overall_deadline(&self, world: &dyn World, timeouts: Timeouts) -> Deadline {
        let endless = self.policy.retry.as_ref().is_some_and(|retry| retry.max_retries.is_none());
        // Each attempt has its own timeout, so only unlimited retries need an overall one.
        let limit = if endless { Deadline::after(world, timeouts.stream_idle) } else { NEVER };
        timeouts.due().map_or(limit, |due| due.earliest(limit))
    }
}

/// Writes an attempt's context into a request to an app: time left, attempt number and criticality.
pub(crate) fn write_context(
    request: &mut Outgoing,
    target: &Target,
    attempt: &Attempt,
    context: &CallContext,
    world: &dyn World,
) {
    if !matches!(target, Target::App(_)) {
        return;
    }
    let due = context.deadline.earliest(attempt.deadline);
    let onward = CallContext { deadline: due, ..*context }.onward(world.mono(), None);
    let left = if due == NEVER { None } else { onward };

    // A gRPC call gets its `grpc-timeout` later, when the request is sent.
    let has_own_budget = request.budget.is_some();
    let context_headers = Headers {
        context: *context,
        left: left.unwrap_or_default(),
        attempt: attempt.number,
        hedge: attempt.hedge,
    };

    let headers = request.headers_mut();
    context_headers.print(|name, value| {
        let timeout = name == header::GRPC_TIMEOUT || name == header::TIMEOUT_MS;
        if timeout && (left.is_none() || has_own_budget) {
            return;
        }
        let name = HeaderName::from_static(name);
        if name == GRPC_TIMEOUT && !headers.contains_key(&name) {
            return;
        }
        if let Ok(value) = header_value(value.to_string()) {
            headers.insert(name, value);
        }
    });
}
