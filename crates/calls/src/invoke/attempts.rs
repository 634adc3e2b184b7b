//! The attempts of a call: sending, retries and failover. No other code decides whether a request is sent again.
//!
//! ```text
//!   policy: attempt --failed--> pause --> attempt, or two at once          (`outrigger_resilience::Stack`)
//!           attempt: instance --not reached--> another one --none reached--> pause --> all of them again
//! ```
//!
//! | why it is sent again | on condition that | where to |
//! |---|---|---|
//! | the peer closed a kept connection (in the HTTP client) | nothing was written, or the method is idempotent and nothing came back | the same instance |
//! | an instance is not reached, or its runtime says that the app has seen nothing | its body is still there | another instance |
//! | no instance is reached, or none is there any more | the same, and the caller has time: the app may be starting again | all instances that there are after a pause |
//! | the policy counts the outcome as a failure | its body is in memory, and it is idempotent or was not sent | as the policy balances |
//! | all of this failed (`fallback.rs`) | the same | another target |
//!
//! Each attempt after the first looks up the target's instances again: an app that restarts comes back as another one.
//!
//! A body of known length up to [`REPLAY_BYTES_MAX`](crate::REPLAY_BYTES_MAX) is read into memory where a policy may send it
//! again. A stream is sent once.

use super::{
    CallKind, Classify, Invocation, Invoker, NEVER, Outgoing, Question, Timeouts, Upload,
    balancing::{Chosen, Preferred},
    inbound, is_grpc,
    outcome::{grpc_class, http_class},
    policy::{self, CallPolicy},
    response::busy_until_end,
};
use crate::{
    Body, CallError, Instances, Target,
    directory::{Requirements, key},
    fault_injection,
    peers::CallInfo,
};
use http::Response;
use outrigger_kernel::{Deadline, Kind, Mono};
use outrigger_resilience::{BudgetSettings, CallContext, Class, FaultPlan, Policy, Retry, Stack};
use std::{sync::Arc, time::Duration};

/// How often an app that cannot be reached may be called again: once for each call that found it so, and 100 times a
/// second besides. That costs the app nothing, since it is not there, but it costs us.
const RECONNECTS: BudgetSettings = BudgetSettings {
    share: 1.0,
    floor_per_second: 100,
    ttl: Duration::from_secs(10),
    concurrent_share: 1.0,
    concurrent_floor: 1_000,
};

/// Where a request goes, and under which conditions.
#[derive(Clone, Copy)]
pub(crate) struct Terms<'a> {
    pub(crate) target: &'a Target,
    pub(crate) question: Question<'a>,
    pub(crate) policy: Option<&'a CallPolicy>,
    pub(crate) reconnect: Option<&'a Retry>,
    pub(crate) timeouts: Timeouts,
    pub(crate) classify: Classify,
    pub(crate) context: CallContext,
    /// By when the caller says in a header that it wants its answer.
    pub(crate) named: Option<Deadline>,
}

impl<'a> Terms<'a> {
    pub(super) fn of(
        call: &Invocation<'a>,
        kind: CallKind,
        named: Option<Deadline>,
        now: Mono,
    ) -> Self {
        let Invocation { target, policy, reconnect, timeouts, .. } = *call;
        let context = policy.map(|policy| policy.context(call, now));
        Self {
            target,
            question: Question::of(call),
            policy,
            reconnect,
            timeouts,
            classify: if kind == CallKind::Http { http_class } else { grpc_class },
            context: context.unwrap_or_else(|| CallContext::until(NEVER)),
            named,
        }
    }
}

impl Invoker {
    /// Sends a request as often as its terms allow. The last answer is handed back, whatever its status.
    pub(crate) async fn send(
        &self,
        mut request: Outgoing,
        terms: Terms<'_>,
    ) -> Result<Response<Body>, CallError> {
        let instances = match terms.target {
            Target::App(instances) => Arc::clone(instances),
            outside => self.instances(outside),
        };
        if let Some(policy) = terms.policy {
            // On the heap, so that calls without a policy, which are most, need not be as large.
            return Box::pin(self.send_under(policy, request, terms, &instances)).await;
        }
        policy::tell_deadline(&mut request, &terms, self.world());
        self.attempt(&mut request, &terms, &instances, None).await
    }

    /// Makes the attempts that a policy allows.
    async fn send_under(
        &self,
        policy: &CallPolicy,
        mut request: Outgoing,
        terms: Terms<'_>,
        instances: &Arc<Instances>,
    ) -> Result<Response<Body>, CallError> {
        let (world, target) = (self.world(), terms.target);
        let counted = policy.count(&request, target.id(), world.mono())?;
        if policy.may_repeat(true) {
            request.hold_if_small(terms.timeouts, world).await?;
        }
        let replayable = request.upload.replayable();
        let (settings, repeats) = (policy.for_call(replayable), policy.may_repeat(replayable));
        let operation = &*target.operation(terms.question.operation().as_str());
        let state = policy.state(operation, &request, world.mono());
        let last_moment = policy.last_moment(world, terms.timeouts);
        let deadline = terms.context.deadline.earliest(last_moment);
        let context = &CallContext { deadline, ..terms.context };
        let timeouts = timeouts_below(settings, terms.timeouts);
        // What cannot be sent twice can still wait until it is sent once.
        let reconnect = match &policy.policy().retry {
            None => terms.reconnect,
            retry => retry.as_ref().filter(|_| !replayable),
        };
        let terms = &Terms { timeouts, reconnect, ..terms };
        let balancing = &policy.balancing(instances, &request.head.headers, world.mono());
        let bulkhead = state.bulkhead();
        let mut request = Some(request);
        let stack = Stack::new(world, settings, &state);
        let called = stack.call(
            *context,
            balancing,
            |ended| policy.report(ended, terms.classify, replayable, world),
            |attempt, chosen: &Option<Chosen>| {
                // A copy where another attempt may need it too.
                let copy = request.as_ref().filter(|_| repeats).and_then(Outgoing::replay);
                let sent = copy.or_else(|| request.take());
                let preferred = chosen.as_ref().map(Chosen::preferred);
                async move {
                    let Some(mut sent) = sent else {
                        return Err(CallError::RequestBody("it was sent before".into()));
                    };
                    policy::tell(&mut sent, target, &attempt, context, world);
                    let mut now = Arc::clone(instances);
                    if attempt.number > 1 {
                        now = self.again(instances, terms, &mut sent)?;
                        balancing.update(&now, world.mono());
                    }
                    let first = preferred.as_ref();
                    let ended = match policy.faults(&sent, world) {
                        None => self.attempt(&mut sent, terms, &now, first).await,
                        Some(plan) => {
                            Box::pin(self.attempt_with_faults(&plan, &mut sent, terms, &now, first))
                                .await
                        }
                    };
                    if let Some((preferred, answer)) = first.zip(ended.as_ref().ok()) {
                        preferred.ended(&(terms.classify)(answer));
                    }
                    let answerer = first.map(|preferred| &preferred.answerer);
                    ended.map(|answer| busy_until_end(answer, bulkhead, answerer))
                }
            },
        );
        let mut ended = policy.settled(called.await, target.id());
        policy.heard(&ended, operation, world);
        inbound::heed_level(&ended, target, &state, world);
        if let Some((counted, answer)) = counted.zip(ended.as_mut().ok()) {
            counted.tell(answer);
        }
        ended
    }

    /// An attempt with injected faults.
    async fn attempt_with_faults(
        &self,
        plan: &FaultPlan,
        request: &mut Outgoing,
        terms: &Terms<'_>,
        instances: &Arc<Instances>,
        first: Option<&Preferred>,
    ) -> Result<Response<Body>, CallError> {
        let is_grpc = is_grpc(&request.head.headers);
        if let Some(ended) = fault_injection::before(plan, is_grpc, terms, self.world()).await {
            return ended;
        }
        let answer = self.attempt(request, terms, instances, first).await?;
        Ok(fault_injection::after(plan, answer, &self.world))
    }

    /// One attempt, as the policy counts them. An app that cannot be reached is waited for within it.
    async fn attempt(
        &self,
        request: &mut Outgoing,
        terms: &Terms<'_>,
        instances: &Arc<Instances>,
        first: Option<&Preferred>,
    ) -> Result<Response<Body>, CallError> {
        let outside = terms.target.address(request)?;
        let found;
        let instances = match outside {
            Some(outside) if instances.channels().is_empty() => {
                found = outside.found(terms.timeouts).await?;
                &found
            }
            _ => instances,
        };
        let ended = any_instance(instances, request, terms.timeouts, first).await;
        if let (Some(outside), Err(CallError::Connect { .. })) = (outside, &ended) {
            outside.refresh_soon();
        }
        match terms.reconnect {
            Some(retry) if matches!(terms.target, Target::App(_)) && is_away(&ended, request) => {
                // On the heap, because it is rare.
                Box::pin(self.reconnect(instances, request, terms, retry, ended)).await
            }
            _ => ended,
        }
    }

    /// Calls an app that is away until it is there or has been waited for long enough.
    async fn reconnect(
        &self,
        instances: &Arc<Instances>,
        request: &mut Outgoing,
        terms: &Terms<'_>,
        retry: &Retry,
        mut ended: Result<Response<Body>, CallError>,
    ) -> Result<Response<Body>, CallError> {
        let (world, timeouts) = (self.world(), terms.timeouts);
        let last = timeouts.due().unwrap_or(Deadline::after(world, timeouts.stream_idle));
        let bounded = Policy { budget: Some(RECONNECTS), ..Policy::default() };
        let known = self.reconnects.get(&key(instances.app_id(), instances.namespace()), &bounded);
        let Some(budget) = known.budget() else { return ended };
        let _under_way = budget.begin(world.mono());
        let mut instances = Arc::clone(instances);
        for number in 1.. {
            let pause = retry.next(number, Class::Failure, world.random());
            let left = last.remaining(world.mono());
            let Some(pause) = pause.filter(|pause| *pause < left) else { break };
            // To look whether an app is there again costs nothing.
            let is_listed = !instances.channels().is_empty();
            let paid = is_listed.then(|| budget.withdraw(world.mono())).transpose();
            let Ok(_paid) = paid else { break };
            world.sleep(pause).await;
            instances = self.again(&instances, terms, request)?;
            ended = any_instance(&instances, request, timeouts, None).await;
            if !is_away(&ended, request) {
                break;
            }
        }
        ended
    }

    /// The instances of the target as they are now, which may be others than those that the call was prepared for.
    fn again(
        &self,
        before: &Arc<Instances>,
        terms: &Terms<'_>,
        request: &mut Outgoing,
    ) -> Result<Arc<Instances>, CallError> {
        let now = self.instances(terms.target);
        if !Arc::ptr_eq(&now, before) {
            terms.question.ask(&now, &request.head.method)?;
            if request.info.is_none() && now.needs_call_info() {
                request.info = Some(CallInfo::from_question(&terms.question));
            }
        }
        Ok(now)
    }

    fn instances(&self, target: &Target) -> Arc<Instances> {
        match target {
            Target::App(instances) => instances.again(),
            Target::Endpoint(endpoint) => self.outbound.instances(endpoint),
            Target::Url(base) => self.outbound.shared(base, None).instances(),
        }
    }
}

/// What is left to be timed of an attempt under a policy, which keeps deadline and timeout itself: more timers for them would
/// only cost. A timeout that was chosen takes the place of the general one, also when it is longer.
fn timeouts_below(settings: &Policy, timeouts: Timeouts) -> Timeouts {
    let timed = settings.timeout.is_some_and(|timeout| !timeout.is_zero());
    Timeouts {
        answer_by: None,
        answer: timeouts.answer.filter(|_| !timed),
        connect: settings.connect.or(timeouts.connect),
        ..timeouts
    }
}

/// Calls one of the instances, the preferred one first. One that cannot be reached is passed over for the next.
pub(crate) async fn any_instance(
    instances: &Instances,
    request: &mut Outgoing,
    timeouts: Timeouts,
    preferred: Option<&Preferred>,
) -> Result<Response<Body>, CallError> {
    let (mut tried, needed) = (Vec::new(), Requirements::of(&request.head.headers));
    loop {
        let first = preferred.filter(|first| tried.is_empty() && instances.has(&first.channel));
        let channel = match first {
            Some(preferred) => Arc::clone(&preferred.channel),
            None => instances.pick(&tried, &needed)?,
        };
        let ended = channel.invoked(request, timeouts).await;
        if !ended.as_ref().is_err_and(|error| is_of_instance(error) && is_unsent(error, request)) {
            return ended;
        }
        if let Some(lookup) = &instances.lookup {
            // It may be gone, and others may have come.
            lookup.refresh_soon();
        }
        if matches!(ended, Err(CallError::Connect { .. })) {
            let others = instances.channels().iter().filter(|other| !Arc::ptr_eq(other, &channel));
            tried.extend(others.filter(|other| other.shares_host(&channel)).cloned());
        }
        tried.push(channel);
        if tried.len() >= instances.channels().len() {
            return ended;
        }
        if let Some(preferred) = first {
            preferred.passed_over();
        }
    }
}

/// Whether the callee has seen nothing of a request that is still whole.
fn is_unsent(error: &CallError, request: &Outgoing) -> bool {
    error.nothing_sent() && !matches!(request.upload, Upload::Gone)
}

/// Whether another instance of the same app may fare better. What the runtime of a peer says of its app holds for that
/// instance only.
fn is_of_instance(error: &CallError) -> bool {
    let kinds = [Kind::Unavailable, Kind::NotFound, Kind::NotConfigured];
    match error {
        CallError::Away { .. } | CallError::Connect { .. } | CallError::Broken { .. } => true,
        // A certificate that is refused is that of one endpoint.
        CallError::Tls { .. } => true,
        CallError::Relayed { kind, .. } => kinds.contains(kind),
        _ => false,
    }
}

/// Whether no instance was there to take the call, but could be a moment later.
fn is_away(ended: &Result<Response<Body>, CallError>, request: &Outgoing) -> bool {
    ended.as_ref().is_err_and(|error| {
        is_of_instance(error)
            && !matches!(error, CallError::Tls { .. })
            && is_unsent(error, request)
    })
}
