//! The attempts of a call: sending, retries and reconnects. The table has every reason for which a request is sent again.
//!
//! ```text
//!   policy: attempt --failed--> pause --> attempt, or two at once          (`outrigger_resilience::Stack`)
//!           attempt: instance --not reached--> another one --none reached--> pause --> all of them again
//! ```
//!
//! | why it is sent again | on condition that | where to |
//! |---|---|---|
//! | the peer closed a pooled connection (in the HTTP client) | nothing was written, or the method is idempotent and nothing came back | the same instance |
//! | an instance is not reached, or its runtime says that the app has seen nothing (`failover.rs`) | its body is still there | another instance |
//! | no instance is reached, or none is there any more | the same, and the caller has time: the app may be starting again | all instances that there are after a pause |
//! | the policy counts the outcome as a failure | its body is in memory, and it is idempotent or was not sent | as the policy balances |
//! | all of this failed (`fallback/`) | the same | another target |
//! | an endpoint responds with 307 or 308 (`outbound/redirects/`) | its body is still there | where the response says |
//!
//! Each attempt after the first looks up the target's instances again: an app that restarts comes back as another one.
//!
//! A body of known length up to [`REPLAY_BYTES_MAX`](crate::REPLAY_BYTES_MAX) is read into memory where a policy may send it
//! again. A stream reaches an app once; until another runtime has passed it on, it is kept in a retry buffer.

use super::{
    AccessQuery, AttemptLog, Invocation, Invoker,
    policy::{self, CallPolicy},
};
use crate::{
    Body, CallError, External, Instances, NEVER, RareHeaders, Redirects, Target, Timeouts,
    balancing::{Chosen, Preferred},
    call_info::CallInfo,
    channel::busy_until_end,
    directory::table::key,
    failover::{Retried, any_instance, is_silent, is_unreachable},
    fault_injection,
    grpc_wire::is_grpc,
    http_client::{Outgoing, Upload},
    identity,
    marks::{LEVEL, REDIRECTS, UPGRADE},
    outbound::FirstHop,
    outcome::{CallKind, Classify, final_result, grpc_class, http_class},
};
use http::{Method, Response};
use outrigger_kernel::{Deadline, Mono, World};
use outrigger_resilience::{
    Attempt, BudgetSettings, CallContext, Class, FaultPlan, Idempotency, Policy, PolicyState,
    Retry, Stack,
};
use std::{sync::Arc, time::Duration};

/// The budget for reconnects to an unreachable app: one for each call that found it unreachable, plus 100 per second.
/// Reconnects cost the absent app nothing, but they cost this process.
const RECONNECTS: BudgetSettings = BudgetSettings {
    share: 1.0,
    floor_per_second: 100,
    ttl: Duration::from_secs(10),
    concurrent_share: 1.0,
    concurrent_floor: 1_000,
};

/// The target of a request, and the policy, timeouts and context it is sent with.
#[derive(Clone, Copy)]
pub(crate) struct Terms<'a> {
    pub(crate) target: &'a Target,
    pub(crate) access: AccessQuery<'a>,
    pub(crate) policy: Option<&'a CallPolicy>,
    pub(crate) reconnect: Option<&'a Retry>,
    pub(crate) timeouts: Timeouts,
    pub(crate) classify: Classify,
    pub(crate) context: CallContext,
    /// The deadline that the caller set in a header.
    pub(crate) header_deadline: Option<Deadline>,
    pub(crate) log: Option<&'a AttemptLog>,
    pub(crate) is_sent_once: bool,
}

impl<'a> Terms<'a> {
    pub(super) fn of(
        call: &Invocation<'a>,
        kind: CallKind,
        header_deadline: Option<Deadline>,
        now: Mono,
    ) -> Self {
        let Invocation { target, policy, reconnect, timeouts, .. } = *call;
        let context = policy.map(|policy| policy.context(call, now));
        Self {
            target,
            access: AccessQuery::of(call),
            policy,
            reconnect,
            timeouts,
            classify: if kind == CallKind::Http { http_class } else { grpc_class },
            context: context.unwrap_or_else(|| CallContext::until(NEVER)),
            header_deadline,
            log: call.log,
            is_sent_once: call.is_sent_once,
        }
    }

    /// The retries of a policy replace reconnects. A request that cannot be replayed can still wait for the app to become reachable.
    fn reconnect_under(self, policy: &'a CallPolicy, replayable: bool) -> Option<&'a Retry> {
        match &policy.policy().retry {
            None => self.reconnect,
            Some(retry) => (!replayable).then_some(retry),
        }
    }
}

impl Invoker {
    /// Sends a request, with the retries that `terms` allow. Returns the last response, whatever its status.
    pub(crate) async fn send(
        &self,
        request: &mut Outgoing,
        terms: &Terms<'_>,
    ) -> Result<Response<Body>, CallError> {
        let instances = match terms.target {
            Target::App(instances) => Arc::clone(instances),
            external => self.instances(external),
        };

        // Each hop counts its own attempts. A call that is sent once is numbered by its sender.
        if terms.policy.is_some() && !terms.is_sent_once {
            request.headers_mut().remove(identity::ATTEMPT);
        }
        if instances.split.as_ref().is_some_and(|split| split.new.is_some()) {
            let path = terms.access.operation().as_str();
            self.recent_keys.recognise(instances.app_id(), path, request.headers_mut());
        }

        if let Some(policy) = terms.policy {
            // Boxed, to keep the future small for calls without a policy, which are most.
            return Box::pin(self.send_with_policy(policy, request.take(), *terms, &instances))
                .await;
        }
        if let Some(deadline) = terms.header_deadline {
            let attempt = Attempt { deadline, ..Attempt::default() };
            let context = CallContext::until(deadline);
            policy::write_context(request, terms.target, &attempt, &context, self.world());
        }
        self.attempt(request, terms, &instances, None).await
    }

    /// Makes the attempts that a policy allows.
    async fn send_with_policy(
        &self,
        policy: &CallPolicy,
        mut request: Outgoing,
        terms: Terms<'_>,
        instances: &Arc<Instances>,
    ) -> Result<Response<Body>, CallError> {
        let world = self.world();
        let target = terms.target;
        let counted = policy.count(&request, target.id(), world.mono())?;
        if policy.may_repeat(true) {
            request.buffer_if_small(terms.timeouts, world).await?;
        }

        let replayable = request.upload.replayable() && !terms.is_sent_once;
        let settings = policy.for_call(replayable);
        let repeats = policy.may_repeat(replayable);
        let operation = &*target.operation(terms.access.operation().as_str());
        let on_trial = policy.on_trial(operation, instances, request.headers_mut(), world);
        let state = policy.state(on_trial.as_deref().unwrap_or(operation), &request, world.mono());
        let deadline =
            policy.overall_deadline(world, terms.timeouts).earliest(terms.context.deadline);
        let context = &CallContext { deadline, ..terms.context };
        let timeouts = attempt_timeouts(settings, terms.timeouts);
        let reconnect = terms.reconnect_under(policy, replayable);
        let terms = &Terms { timeouts, reconnect, ..terms };
        let balancing = &policy.balancing(instances, &request.head.headers, world.mono());
        let bulkhead = state.bulkhead();
        let mut request = Some(request);
        let own_log = AttemptLog::default();
        let log = terms.log.unwrap_or(&own_log);
        let stack = Stack::new(world, settings, &state);
        let called = stack.call(
            *context,
            balancing,
            |result| policy.report(result, terms.classify, replayable, world),
            |attempt, chosen: &Option<Chosen>| {
                // Send a copy if another attempt may need the request.
                let copy = if repeats { request.as_ref().and_then(Outgoing::replay) } else { None };
                let sent = copy.or_else(|| request.take());
                let preferred = chosen.as_ref().map(Chosen::preferred);
                async move {
                    let mut sent =
                        sent.ok_or_else(|| CallError::RequestBody("it was sent before".into()))?;
                    policy::write_context(&mut sent, target, &attempt, context, world);
                    let mut current = Arc::clone(instances);
                    if attempt.number > 1 {
                        sent.head.extensions.insert(Retried);
                        current = self.refresh_instances(instances, terms, &mut sent)?;
                        balancing.update(&current, world.mono());
                    }

                    let first = preferred.as_ref();
                    let has_no_key = context.idempotency != Idempotency::Key;
                    log.begin(sent.head.method == Method::POST && has_no_key);

                    let result = match policy.faults(&sent, world) {
                        None => self.attempt(&mut sent, terms, &current, first).await,
                        Some(plan) => {
                            Box::pin(
                                self.attempt_with_faults(&plan, &mut sent, terms, &current, first),
                            )
                            .await
                        }
                    };
                    log.end(&result);
                    if let Some((preferred, response)) = first.zip(result.as_ref().ok()) {
                        preferred.ended(&(terms.classify)(response));
                    }
                    let endpoint_handle = first.map(|preferred| &preferred.endpoint_handle);
                    result.map(|response| busy_until_end(response, bulkhead, endpoint_handle))
                }
            },
        );

        let called = called.await;
        if let Some((log, reason)) = terms.log.zip(called.reason) {
            log.decide(reason);
        }

        let mut result = final_result(policy.policy(), called, target.id());
        if on_trial.is_none() {
            policy.record_result(&result, operation, world);
        }
        apply_shed_level(&result, target, &state, world);
        if let Some((counted, response)) = counted.zip(result.as_mut().ok()) {
            counted.write_headers(response);
        }
        result.map_err(|error| log.error_of_call(error))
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
        let injected =
            fault_injection::before(plan, is_grpc, terms.target.id(), terms.timeouts, self.world());
        if let Some(result) = injected.await {
            return result;
        }
        let response = self.attempt(request, terms, instances, first).await?;
        Ok(fault_injection::after(plan, response, &self.world))
    }

    /// One attempt, as the policy counts them. It includes reconnects to an unreachable app.
    async fn attempt(
        &self,
        request: &mut Outgoing,
        terms: &Terms<'_>,
        instances: &Arc<Instances>,
        first: Option<&Preferred>,
    ) -> Result<Response<Body>, CallError> {
        let external = terms.target.address(request)?;
        let found;
        let instances = match external {
            Some(external) if instances.channels().is_empty() => {
                found = Box::pin(external.found(terms.timeouts)).await?;
                &found
            }
            _ => instances,
        };

        let is_manual = matches!(terms.target, Target::Endpoint(_))
            && request.head.headers.has_rare(&REDIRECTS)
            && request.headers_mut().remove(REDIRECTS).is_some_and(|mode| mode == "manual");
        let result = match terms.target {
            Target::Endpoint(endpoint)
                if !is_manual && follows_redirects(external, request, terms) =>
            {
                let tls = endpoint.tls.as_ref();
                let hop = FirstHop { base: &endpoint.base, tls, instances, preferred: first };
                // Boxed, to keep the future small for calls of apps.
                Box::pin(self.outbound.send_following(
                    Redirects::AnyHost,
                    hop,
                    request,
                    terms.timeouts,
                ))
                .await
            }
            _ => any_instance(instances, request, &terms.timeouts, first).await,
        };
        if let (Some(external), Err(CallError::Connect { .. })) = (external, &result) {
            external.refresh_soon();
        }

        // Waiting for a silent host once more is of no use, but the app may have come up on another one meanwhile.
        let has_moved = is_silent(&result, terms.timeouts, self.world())
            && !matches!(request.upload, Upload::Gone)
            && !instances.again().channels().iter().all(|channel| instances.has(channel));
        match terms.reconnect {
            Some(retry)
                if matches!(terms.target, Target::App(_))
                    && (has_moved || is_unreachable(&result, request)) =>
            {
                // Boxed, because reconnects are rare.
                Box::pin(self.reconnect(instances, request, terms, retry, result)).await
            }
            _ => result,
        }
    }

    /// Retries an unreachable app until it is back, or the retries, the budget or the time run out.
    async fn reconnect(
        &self,
        instances: &Arc<Instances>,
        request: &mut Outgoing,
        terms: &Terms<'_>,
        retry: &Retry,
        mut result: Result<Response<Body>, CallError>,
    ) -> Result<Response<Body>, CallError> {
        let world = self.world();
        let timeouts = terms.timeouts;
        let last = timeouts.due().unwrap_or(Deadline::after(world, timeouts.stream_idle));
        let bounded = Policy { budget: Some(RECONNECTS), ..Policy::default() };
        let state = self.reconnects.get(&key(instances.app_id(), instances.namespace()), &bounded);
        let Some(budget) = state.budget() else { return result };
        let _in_flight = budget.begin(world.mono());
        let mut instances = Arc::clone(instances);
        for number in 1.. {
            let pause = retry.next(number, Class::Failure, world.random());
            let left = last.remaining(world.mono());
            let Some(pause) = pause.filter(|pause| *pause < left) else { break };

            // Looking for the app in the directory is free; only a connection attempt uses the budget.
            let is_listed = !instances.channels().is_empty();
            let withdrawn = is_listed.then(|| budget.withdraw(world.mono())).transpose();
            let Ok(_withdrawn) = withdrawn else { break };
            world.sleep(pause).await;
            instances = self.refresh_instances(&instances, terms, request)?;
            result = any_instance(&instances, request, &timeouts, None).await;
            if !is_unreachable(&result, request) {
                break;
            }
        }
        result
    }

    /// Looks up the target's current instances, and repeats the access check if they have changed.
    fn refresh_instances(
        &self,
        before: &Arc<Instances>,
        terms: &Terms<'_>,
        request: &mut Outgoing,
    ) -> Result<Arc<Instances>, CallError> {
        let current = self.instances(terms.target);
        if !Arc::ptr_eq(&current, before) {
            terms.access.check(&current, &request.head.method)?;
            if request.info.is_none() && current.needs_call_info() {
                request.info = Some(CallInfo::from_access_query(&terms.access));
            }
        }
        Ok(current)
    }

    fn instances(&self, target: &Target) -> Arc<Instances> {
        match target {
            Target::App(instances) => instances.again(),
            Target::Endpoint(endpoint) => self.outbound.instances(endpoint),
            Target::Url(base) => self.outbound.shared(base, None).instances(),
        }
    }
}

/// Passes the shedding level that a response announces to the throttle. Only for an app with a single instance: one of
/// several reports only its own load, and external services do not know this runtime's criticality levels.
fn apply_shed_level(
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
    if let Some(level) = announced
        && instances.channels().len() == 1
    {
        throttle.record_shed_level(level, world.mono());
    }
}

/// Whether a call of an endpoint follows redirects. A caller that has to know the outcome of each attempt must not take a page
/// that it was sent to, such as a login, for success.
fn follows_redirects(
    service: Option<&Arc<External>>,
    request: &Outgoing,
    terms: &Terms<'_>,
) -> bool {
    let headers = &request.head.headers;
    let is_backend = service.is_some_and(|service| service.is_backend());
    !(is_backend || terms.is_sent_once || is_grpc(headers) || headers.contains_key(UPGRADE))
}

/// The timeouts that an attempt still needs under a policy. The policy enforces deadline and timeout itself, so more
/// timers for them would be wasted. The policy's timeout replaces the default one, even if it is longer.
fn attempt_timeouts(settings: &Policy, timeouts: Timeouts) -> Timeouts {
    let has_timeout = settings.timeout.is_some_and(|timeout| !timeout.is_zero());
    let is_replaced = has_timeout && !timeouts.is_response_fixed;
    Timeouts {
        answer_by: None,
        response: if is_replaced { None } else { timeouts.response },
        connect: settings.connect.or(timeouts.connect),
        ..timeouts
    }
}
