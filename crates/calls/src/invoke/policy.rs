//! The resiliency policy of calls to one target, and its state.
//!
//! ```text
//!   headers --CallContext--> Stack::call( attempt, attempt, .. ) --> answer, or why there is none
//!      ^ deadline, criticality, attempt,          |
//!        idempotency                              +-- headers of the attempt: what is left, which attempt
//! ```
//!
//! The machines are those of `outrigger_resilience`; here is what only this crate knows: how a call says in headers what they
//! have to know, and in `outcome.rs` what an answer means for them. Nothing of ours goes to external services.

use super::{
    Invocation, Outgoing, Terms, Timeouts,
    balancing::{Balancing, InstanceBalancer, StickyBy},
    grpc::GRPC_TIMEOUT,
    target_breaker::TargetBreaker,
};
use crate::{
    Body, CallError, CallFallback, CallerLimits, FaultInjection, HttpCache, Instances, Target,
    fault_injection,
};
use http::{HeaderMap, HeaderName, HeaderValue, Response};
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_resilience::{
    Attempt, BalanceSettings, Breaker, Breakers, CallContext, FaultPlan, Forced, Headers,
    Idempotency, Incoming, Policy, PolicyState, Watch, header, parse_grpc_timeout,
    parse_request_timeout, parse_timeout_ms,
};
use std::{
    sync::{Arc, OnceLock},
    time::Duration,
};

/// What a callee says on trying again, and we say to our caller.
pub const RETRY: HeaderName = HeaderName::from_static(header::RETRY);

const TIMEOUT_MS: HeaderName = HeaderName::from_static(header::TIMEOUT_MS);
const ENVOY_TIMEOUT_MS: HeaderName = HeaderName::from_static(header::ENVOY_TIMEOUT_MS);
const REQUEST_TIMEOUT: HeaderName = HeaderName::from_static(header::REQUEST_TIMEOUT);

/// A deadline for calls that end by other means.
pub(crate) const NEVER: Deadline = Deadline(Mono(u64::MAX));

/// What a policy has besides the parts of `outrigger_resilience`.
#[derive(Clone, Debug, Default)]
pub struct CallOptions {
    /// Whether every call to the target may be repeated, whatever its method.
    pub repeat_all: bool,
    /// How the instances of the target are balanced; without, they are called round-robin.
    pub balance: Option<BalanceSettings>,
    /// What keeps a caller with an instance, where the balancer sticks.
    pub sticky: Option<StickyBy>,
    /// Where answers are kept.
    pub cache: Option<Arc<HttpCache>>,
    /// What calls that failed for good are answered with.
    pub fallback: Option<Arc<CallFallback>>,
    /// Injected faults.
    pub faults: Option<Arc<FaultInjection>>,
    /// Limits for each caller, route or header value.
    pub limits: CallerLimits,
}

/// A policy for one target and what is remembered under it: a breaker for each operation and one for all of them, the rest
/// for the target.
#[derive(Clone, Debug)]
pub struct CallPolicy {
    policy: Policy,
    /// The same for a call that can be sent once only.
    once: Policy,
    options: CallOptions,
    state: PolicyState,
    breakers: Option<Arc<Breakers>>,
    /// Whether the target is there at all.
    target_breaker: Option<Arc<TargetBreaker>>,
    balancer: Option<Arc<InstanceBalancer>>,
    operations: usize,
    seed: u64,
    watch: OnceLock<Arc<dyn Watch>>,
}

impl CallPolicy {
    /// A policy for one target that remembers at most `operations` breakers.
    #[must_use]
    pub fn new(policy: Policy, operations: usize) -> Self {
        Self::seeded(policy, operations, 0)
    }

    /// The same, with a seed for the random part of the breakers' open times, so that many processes do not probe in one
    /// instant.
    #[must_use]
    pub fn seeded(policy: Policy, operations: usize, seed: u64) -> Self {
        let breaker = policy.breaker.as_ref();
        Self {
            once: Policy { retry: None, restraint: None, hedge: None, ..policy.clone() },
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

    /// The same with these options.
    #[must_use]
    pub fn with(self, options: CallOptions) -> Self {
        let balancer =
            options.balance.clone().map(|settings| InstanceBalancer::new(settings).into());
        Self { options, balancer, ..self }
    }

    /// The same policy for another target, of which nothing is known yet.
    #[must_use]
    pub fn anew(&self) -> Self {
        let limits = self.options.limits.anew(self.seed);
        Self::seeded(self.policy.clone(), self.operations, self.seed)
            .with(CallOptions { limits, ..self.options.clone() })
    }

    /// The same policy with what `old`, whose place it takes, remembers: each part whose settings have not changed goes on
    /// with what it knows.
    #[must_use]
    pub fn keeping(&self, old: &Self) -> Self {
        let mut new = Self { watch: OnceLock::new(), ..self.clone() };
        new.state = old.state.carried_over(&old.policy, &self.policy);
        new.options.limits = self.options.limits.keeping(&old.options.limits);
        if let Some((settings, known)) = self.options.balance.as_ref().zip(old.balancer.as_ref()) {
            known.configure(settings.clone());
            new.balancer = Some(Arc::clone(known));
        }
        if let Some((own, known)) = self.options.cache.as_ref().zip(old.options.cache.as_ref()) {
            own.adopt(known);
        }
        let fallbacks = self.options.fallback.as_ref().zip(old.options.fallback.as_ref());
        if let Some((own, known)) = fallbacks {
            own.adopt(known);
        }
        // Faults that are edited begin anew; others end when they were to end.
        if let Some((own, known)) = self.options.faults.as_ref().zip(old.options.faults.as_ref())
            && own.settings() == known.settings()
        {
            new.options.faults.clone_from(&old.options.faults);
        }
        if self.policy.breaker == old.policy.breaker && self.operations == old.operations {
            new.breakers.clone_from(&old.breakers);
            new.target_breaker.clone_from(&old.target_breaker);
        } else if let Some(forced) = old.forced() {
            // What an operator made of the breakers is not for a file to undo.
            new.force(Some(forced), Mono(0));
        }
        new
    }

    /// Whether it leaves calls as they are.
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

    /// Tells the watch that `make` makes what the policy does, unless it has one already.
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
        self.target_breaker.as_ref().map(|whole| whole.breaker())
    }

    /// Takes the decision out of the hands of all breakers, or gives it back. Returns whether there are any.
    pub fn force(&self, forced: Option<Forced>, now: Mono) -> bool {
        if let Some(whole) = &self.target_breaker {
            whole.breaker().force(forced, now);
        }
        self.breakers.as_ref().inspect(|breakers| breakers.force(forced, now)).is_some()
    }

    /// What an operator made of the breakers.
    #[must_use]
    pub fn forced(&self) -> Option<Forced> {
        self.breakers.as_ref()?.forced()
    }

    /// What it has besides.
    #[must_use]
    pub fn options(&self) -> &CallOptions {
        &self.options
    }

    /// Whether it may have an answer though the target is not there to give one.
    #[must_use]
    pub fn answers_without_target(&self) -> bool {
        self.options.cache.is_some() || self.options.fallback.is_some()
    }

    /// What is done to an attempt on purpose, if anything.
    pub(crate) fn faults(&self, request: &Outgoing, world: &dyn World) -> Option<FaultPlan> {
        let plan = self.options.faults.as_ref()?.plan(request, world);
        for reason in fault_injection::reasons(&plan) {
            self.tell(reason);
        }
        (!plan.is_nothing()).then_some(plan)
    }

    /// Tells the watch.
    pub(crate) fn tell(&self, reason: &'static str) {
        if let Some(watch) = self.watch.get() {
            watch.decided(reason);
        }
    }

    /// What holds for a call that can be sent again, or that cannot. What is left for one that cannot is everything but
    /// retry and hedge.
    pub(crate) fn for_call(&self, replayable: bool) -> &Policy {
        if replayable { &self.policy } else { &self.once }
    }

    /// Whether there may be more than one attempt.
    pub(crate) fn may_repeat(&self, replayable: bool) -> bool {
        let settings = self.for_call(replayable);
        settings.retry.is_some() || settings.hedge.is_some()
    }

    /// Where the attempts of a call go.
    pub(crate) fn balancing(
        &self,
        instances: &Arc<Instances>,
        headers: &HeaderMap,
        now: Mono,
    ) -> Balancing<'_> {
        let Some(balancer) = &self.balancer else { return Balancing::NONE };
        let key = self.options.sticky.as_ref().and_then(|by| by.key(headers));
        balancer.among(instances, key, headers, now)
    }

    /// What is remembered of calls to `operation`, and of who makes this one.
    pub(crate) fn state(&self, operation: &str, request: &Outgoing, now: Mono) -> PolicyState {
        let whole = self.target_breaker.as_ref().and_then(|whole| whole.in_charge(now));
        let breaker = whole.or_else(|| self.breakers.as_ref().map(|known| known.get(operation)));
        let mut state = self.state.clone().breaking(breaker);
        if let Some(cell) = self.options.limits.cell(request, now) {
            state = state.with_bulkhead(Some(cell));
        }
        match self.watch.get() {
            Some(watch) => state.watched_by(Arc::clone(watch)),
            None => state,
        }
    }

    /// A call to `operation` has ended.
    #[inline]
    pub(crate) fn heard(
        &self,
        ended: &Result<Response<Body>, CallError>,
        operation: &str,
        world: &dyn World,
    ) {
        if let Some(whole) = &self.target_breaker {
            whole.heard(ended, operation, world);
        }
    }

    /// Whether any part of the policy wants to know what a callee says on trying again. Timeouts, retries and breakers of the
    /// old kind do not.
    pub(crate) fn heeds_pushback(&self) -> bool {
        let Policy { restraint, throttle, bulkhead, .. } = &self.policy;
        restraint.is_some() || throttle.is_some() || bulkhead.is_some() || self.balancer.is_some()
    }

    /// What the call brings along, as far as the policy asks.
    pub(crate) fn context(&self, call: &Invocation<'_>, now: Mono) -> CallContext {
        let header = |name: &str| call.headers.get(name)?.to_str().ok();
        // Calls come from the app beside us, which is as trusted as we are.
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

    /// When no further attempt is made and the last one is given up.
    pub(crate) fn last_moment(&self, world: &dyn World, timeouts: Timeouts) -> Deadline {
        let endless = self.policy.retry.as_ref().is_some_and(|retry| retry.max_retries.is_none());
        // Attempts have ends of their own, so only retries without number need one more.
        let enough = if endless { Deadline::after(world, timeouts.stream_idle) } else { NEVER };
        timeouts.due().map_or(enough, |due| due.earliest(enough))
    }
}

/// By when a caller wants its answer, if a header of its says so.
pub(crate) fn named_deadline(headers: &HeaderMap, now: Mono) -> Option<Deadline> {
    let read = |name: &HeaderName, parse: fn(&str) -> Option<Duration>| {
        headers.get(name).and_then(|value| parse(value.to_str().ok()?))
    };
    let named = [
        read(&GRPC_TIMEOUT, parse_grpc_timeout),
        read(&TIMEOUT_MS, parse_timeout_ms),
        read(&ENVOY_TIMEOUT_MS, parse_timeout_ms),
        read(&REQUEST_TIMEOUT, parse_request_timeout),
    ];
    let left = named.into_iter().flatten().min()?;
    Some(Deadline(now.plus(left)))
}

/// Makes a call's headers say what is left until `deadline`, if they name a time at all: for a call that is made anew out
/// of one that has been under way.
pub(crate) fn name_deadline(headers: &mut HeaderMap, deadline: Deadline, now: Mono) {
    let names = [&GRPC_TIMEOUT, &TIMEOUT_MS, &ENVOY_TIMEOUT_MS, &REQUEST_TIMEOUT];
    if names.into_iter().filter(|name| headers.remove(*name).is_some()).count() > 0 {
        let left = u64::try_from(deadline.remaining(now).as_millis()).unwrap_or(u64::MAX);
        headers.insert(TIMEOUT_MS, HeaderValue::from(left));
    }
}

/// Tells an app what is left of the time, where the caller named one.
pub(crate) fn tell_deadline(request: &mut Outgoing, terms: &Terms<'_>, world: &dyn World) {
    let Some(due) = terms.named else { return };
    let attempt = Attempt { deadline: due, ..Attempt::default() };
    tell(request, terms.target, &attempt, &CallContext::until(due), world);
}

/// Tells an app what it has to know of an attempt: how long it may take, which one it is, how much it matters.
pub(crate) fn tell(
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
    let left = onward.filter(|_| due != NEVER);
    // gRPC has a header of its own for it, which is written when the request is.
    let has_own_budget = request.budget.is_some();
    let context_headers = Headers {
        context: *context,
        left: left.unwrap_or_default(),
        attempt: attempt.number,
        hedge: attempt.hedge,
    };
    let headers = request.headers_mut();
    // Each hop counts its own.
    headers.remove(header::ATTEMPT);
    context_headers.print(|name, value| {
        let timeout = name == header::GRPC_TIMEOUT || name == header::TIMEOUT_MS;
        if timeout && (left.is_none() || has_own_budget) {
            return;
        }
        let name = HeaderName::from_static(name);
        if name == GRPC_TIMEOUT && !headers.contains_key(&name) {
            return;
        }
        if let Ok(value) = HeaderValue::try_from(value.to_string()) {
            headers.insert(name, value);
        }
    });
}
