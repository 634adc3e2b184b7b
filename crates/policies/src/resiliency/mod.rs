//! Builds policies from resiliency resources: which named policies apply to which app or component.
//!
//! A target names its policies. A target that no resource names gets the policies with default names, the most specific
//! first. The chosen names and their locations are kept for `policy explain`.

mod convert;
mod describe;
mod explained;

pub use explained::PolicyPart;

use outrigger_calls::{
    CallFallback, CallOptions, CallPolicy, CallerBulkhead, CallerLimits, CallerRateLimit, FAILURES,
    FallbackSettings, FaultInjection, FaultSettings, HttpCache, HttpCacheSettings, Inbound,
    StickyBy,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::{LimitName, SharedLimits};
use outrigger_kernel::{Mono, World};
use outrigger_resilience::{BalanceSettings, OnLoss, Policy, Retry, ShareHolder};
use outrigger_resources::{
    AppTarget, BreakerScope, ComponentBlock, Direction, Origin, PolicyKind, PolicyNames,
    PolicySettings, PolicyTarget, RateLimitPolicy, Resiliency, default_policy_names,
};
use outrigger_server::CallPolicies;
use std::{collections::BTreeMap, sync::Arc};

/// The name of the retry policy that overrides the built-in retries for unreachable apps.
const RECONNECT: &str = "DaprBuiltInServiceRetries";
/// Default number of circuit breakers cached per target.
const BREAKERS_DEFAULT: u32 = 100;

/// The policies of all resiliency resources that apply to one app. Of two with the same kind and name, the later wins.
#[derive(Debug, Default)]
pub struct Policies<'a> {
    defined: BTreeMap<PolicyKind, BTreeMap<&'a str, &'a outrigger_resources::Policy>>,
    resources: Vec<&'a Resiliency>,
    /// The shared rate limits, and the namespace of the apps that share them.
    limits: Option<(Arc<SharedLimits>, &'a str)>,
    /// The policies that are defined and have no effect.
    pub off: Vec<(PolicyKind, &'a str)>,
}

/// The policies that apply to one target.
#[derive(Debug, Default)]
pub struct EffectivePolicy<'a> {
    /// The policy itself.
    pub policy: Policy,
    /// The load balancing among instances; `None` for round robin.
    pub(crate) balance: Option<BalanceSettings>,
    /// The key for session affinity, if any.
    pub(crate) sticky: Option<StickyBy>,
    /// The name and settings of the response cache.
    pub cache: Option<(&'a str, HttpCacheSettings)>,
    /// The name and settings of the fallback for failed calls.
    pub(crate) fallback: Option<(&'a str, FallbackSettings)>,
    /// The rate limit per caller, route or key, instead of one for all callers.
    pub(crate) limit: Option<CallerRateLimit>,
    /// The per-caller bulkhead, instead of one for all callers.
    pub(crate) caller_bulkhead: Option<CallerBulkhead>,
    /// The faults to inject.
    pub faults: Option<FaultSettings>,
    /// Whether every call may be retried, whatever its method.
    pub(crate) repeat_all: bool,
    /// The names chosen, and where they are defined.
    pub(crate) chosen: Vec<(PolicyKind, &'a str, &'a Origin)>,
    /// Maximum number of cached circuit breakers, one per operation.
    pub operations: u32,
}

/// The policy for calls to one type of actors.
#[derive(Debug)]
pub struct ActorCalls {
    /// Empty for the types that no target names.
    pub actor_type: String,
    /// The policy itself.
    pub policy: Policy,
    /// Whether each actor has a circuit breaker of its own.
    pub has_breaker_per_id: bool,
    /// Maximum number of cached circuit breakers.
    pub breakers_max: usize,
}

impl<'a> Policies<'a> {
    /// The policies of these resources.
    pub fn new(resources: Vec<&'a Resiliency>) -> Self {
        let mut policies = Self { resources, ..Self::default() };
        for ((kind, name), policy) in
            policies.resources.iter().flat_map(|resource| &resource.policies)
        {
            policies.defined.entry(*kind).or_default().insert(name, policy);
        }
        policies
    }

    /// Turns the policies off for whose kind and name `is_off` holds.
    pub fn without(mut self, is_off: impl Fn(PolicyKind, &str) -> bool) -> Self {
        for (kind, policies) in &self.defined {
            self.off.extend(
                policies.keys().filter(|name| is_off(*kind, name)).map(|name| (*kind, *name)),
            );
        }
        self
    }

    /// Shares rate limits among the processes of `namespace`, through `limits`.
    pub fn sharing(mut self, limits: Arc<SharedLimits>, namespace: &'a str) -> Self {
        self.limits = Some((limits, namespace));
        self
    }

    /// This process's share of a shared rate limit. Without shared limits, as in `policy explain`, the holder is
    /// standalone.
    fn share(&self, name: &str, policy: &RateLimitPolicy) -> Arc<ShareHolder> {
        let terms = policy.terms();
        match &self.limits {
            None => Arc::new(ShareHolder::new(terms, OnLoss::LastShare)),
            Some((limits, namespace)) => {
                let namespace = (*namespace).to_owned();
                let name = name.to_owned();
                limits.holder(LimitName { namespace, name }, terms)
            }
        }
    }

    /// The fallbacks that a feature flag switches, with the flag's name.
    pub fn flagged(&self) -> impl Iterator<Item = (&'a str, &'a str)> + '_ {
        let fallbacks = self.defined.get(&PolicyKind::Fallback).into_iter().flatten();
        fallbacks.filter_map(|(name, policy)| match &policy.settings {
            PolicySettings::Fallback(fallback) => Some((*name, fallback.flag.as_deref()?)),
            _ => None,
        })
    }

    /// The names of the resources, for `metadata`.
    pub fn names(&self) -> Vec<String> {
        self.resources.iter().map(|resource| resource.head.name.clone()).collect()
    }

    /// The policies for outgoing calls by target, in force from `now`. `seed` decorrelates their breakers from those of
    /// other processes.
    pub fn calls(&self, seed: u64, now: Mono) -> Result<CallPolicies, Failure> {
        let mut shared = Shared::default();
        let mut named = BTreeMap::new();
        for id in self.apps() {
            let policy = shared.policy(self.app(Some(id))?, seed, now);
            named.insert(id.to_owned(), Arc::new(policy));
        }

        let default = shared.policy(self.app(None)?, seed, now);
        let calls = CallPolicies::new(named, Some(default).filter(|policy| !policy.is_idle()));
        let reconnect = self.reconnect().map(|policy| &policy.settings);
        let Some(PolicySettings::Retry(policy)) = reconnect else { return Ok(calls) };
        // As in Dapr, an override cannot lower the number of retries below the default.
        let max_retries = policy.retry.max_retries.map(|most| most.max(3));
        Ok(calls.reconnecting(Retry { max_retries, ..policy.retry.clone() }))
    }

    /// The policies for calls to actors: first for the types that no target names, then for each target.
    pub fn actors(&self) -> Result<Vec<ActorCalls>, Failure> {
        let mut policies = vec![ActorCalls {
            actor_type: String::new(),
            policy: self.effective(None, PolicyTarget::Actor)?.policy,
            has_breaker_per_id: false,
            breakers_max: BREAKERS_DEFAULT as usize,
        }];

        for (actor_type, target) in
            self.resources.iter().flat_map(|resource| &resource.targets.actors)
        {
            policies.push(ActorCalls {
                actor_type: actor_type.clone(),
                policy: self.effective(Some(&target.policies), PolicyTarget::Actor)?.policy,
                has_breaker_per_id: target.circuit_breaker_scope != BreakerScope::Type,
                breakers_max: target.circuit_breaker_cache_size as usize,
            });
        }
        Ok(policies)
    }

    /// The [inbound policy](Self::inbound) of the app `id`, as its channel enforces it.
    pub fn inbound_calls(&self, id: &str, world: &dyn World) -> Result<Option<Inbound>, Failure> {
        let Some(effective) = self.inbound(id)? else { return Ok(None) };
        let seed = world.random();
        let limits = CallerLimits::new(effective.limit, effective.caller_bulkhead, seed);
        Ok(Some(Inbound::new(id, effective.policy, limits, seed)))
    }

    /// The retry policy that overrides the built-in retries for unreachable apps, if one is defined.
    fn reconnect(&self) -> Option<&'a outrigger_resources::Policy> {
        self.defined.get(&PolicyKind::Retry)?.get(RECONNECT).copied()
    }

    /// The inbound policy of the app `id`, for all its callers, if it has one.
    pub fn inbound(&self, id: &str) -> Result<Option<EffectivePolicy<'a>>, Failure> {
        let targets = || self.resources.iter().rev();
        let names = targets().find_map(|resource| resource.targets.apps.get(id)?.inbound.as_ref());
        names.map(|names| self.effective(Some(names), PolicyTarget::Inbound)).transpose()
    }

    /// The apps and endpoints that a target names.
    pub fn apps(&self) -> impl Iterator<Item = &'a str> + '_ {
        self.resources.iter().flat_map(|resource| resource.targets.apps.keys().map(String::as_str))
    }

    /// The policies for calls to the app `id`; without an id, for apps that no target names.
    pub fn app(&self, id: Option<&str>) -> Result<EffectivePolicy<'a>, Failure> {
        let mut targets =
            self.resources.iter().rev().filter_map(|resource| resource.targets.apps.get(id?));
        // A target with only an inbound section does not affect outgoing calls.
        let is_called =
            |target: &&AppTarget| target.inbound.is_none() || !target.policies.names.is_empty();
        let target = targets.find(is_called);
        let names = target.map(|target| &target.policies);
        let cache = target.map_or(BREAKERS_DEFAULT, |target| target.circuit_breaker_cache_size);
        let effective = self.effective(names, PolicyTarget::App)?;
        Ok(EffectivePolicy { operations: cache, ..effective })
    }

    /// The policy of a component in one direction.
    pub fn component(
        &self,
        name: &str,
        block: ComponentBlock,
        direction: Direction,
    ) -> Result<Policy, Failure> {
        Ok(self.of_component(name, block, direction)?.policy)
    }

    /// The policies that apply to a component in one direction.
    pub fn of_component(
        &self,
        name: &str,
        block: ComponentBlock,
        direction: Direction,
    ) -> Result<EffectivePolicy<'a>, Failure> {
        let target =
            self.resources.iter().rev().find_map(|resource| resource.targets.components.get(name));
        let names = target.map(|target| match direction {
            Direction::Inbound => &target.inbound,
            Direction::Outbound => &target.outbound,
        });
        self.effective(names, PolicyTarget::Component(block, direction))
    }

    /// The name and policy of one kind for a target: the one in `names`, or, if no resource names the target, the first
    /// default that is defined.
    fn choose(
        &self,
        kind: PolicyKind,
        names: Option<&PolicyNames>,
        target: PolicyTarget,
    ) -> Option<(&'a str, &'a outrigger_resources::Policy)> {
        let names = match names {
            Some(names) => vec![names.names.get(&kind)?.clone()],
            None if has_default(target, kind) => default_policy_names(target, kind),
            None => return None,
        };
        let defined = self.defined.get(&kind)?;
        let policy = names.iter().find_map(|name| defined.get_key_value(name.as_str()));
        policy
            .map(|(name, policy)| (*name, *policy))
            .filter(|(name, _)| !self.off.contains(&(kind, name)))
    }

    fn effective(
        &self,
        names: Option<&PolicyNames>,
        target: PolicyTarget,
    ) -> Result<EffectivePolicy<'a>, Failure> {
        let mut effective =
            EffectivePolicy { operations: BREAKERS_DEFAULT, ..EffectivePolicy::default() };
        // A component sees neither the caller nor headers, so all callers count together.
        let knows_callers = !matches!(target, PolicyTarget::Component(..));
        for kind in PolicyKind::all() {
            let Some((name, chosen)) = self.choose(kind, names, target) else { continue };
            effective.chosen.push((kind, name, &chosen.origin));
            let policy = &mut effective.policy;
            match &chosen.settings {
                PolicySettings::Timeout(timeout) => {
                    policy.timeout = timeout.attempt;
                    policy.overall = timeout.overall;
                    policy.connect = timeout.connect;
                    policy.adaptive = timeout.adaptive;
                    policy.progressive = timeout.progressive;
                }
                PolicySettings::Retry(retry) => {
                    let rules = retry.rules.as_ref();
                    let mut settings = retry.retry.clone();
                    if target == PolicyTarget::App {
                        settings.matching.http =
                            settings.matching.http.or_else(|| FAILURES.http.clone());
                        settings.matching.grpc =
                            settings.matching.grpc.or_else(|| FAILURES.grpc.clone());
                    }
                    policy.retry = Some(settings);
                    policy.budget = rules.map(|rules| rules.budget);

                    // Component operations have no method that shows whether they are idempotent.
                    if target == PolicyTarget::App {
                        policy.restraint = rules.map(|rules| rules.restraint.clone());
                    }
                    effective.repeat_all = !retry.idempotent_only;
                }
                PolicySettings::CircuitBreaker(breaker) => {
                    policy.breaker = Some(convert::breaker(breaker)?)
                }
                PolicySettings::Bulkhead(bulkhead) => match &bulkhead.shards {
                    Some(shards) if knows_callers => {
                        effective.caller_bulkhead = Some(CallerBulkhead {
                            by: convert::limit_key(&shards.by),
                            cells: shards.shards,
                        });
                    }
                    _ => policy.bulkhead = Some(bulkhead.settings),
                },
                PolicySettings::RateLimit(rate) => {
                    let quota = rate.quota();
                    let algorithm = rate.algorithm;
                    policy.algorithm = algorithm;
                    policy.share = rate.shared.then(|| self.share(name, rate));
                    if rate.by.is_some() && knows_callers {
                        let by = convert::limit_key(&rate.by);
                        let keys_max = rate.max_keys;
                        effective.limit = Some(CallerRateLimit { by, quota, algorithm, keys_max });
                    } else {
                        policy.rate = Some(quota);
                    }
                }
                PolicySettings::Hedge(hedge) => {
                    policy.hedge = Some(*hedge);
                    // Hedged requests need a budget too.
                    policy.budget.get_or_insert_default();
                }
                PolicySettings::Throttle(throttle) => policy.throttle = Some(*throttle),
                PolicySettings::LoadBalancer(balancer) => {
                    effective.balance = Some(balancer.settings.clone());
                    effective.sticky = convert::sticky(balancer);
                }
                PolicySettings::Cache(cache) => {
                    effective.cache = Some((name, convert::http_cache(cache)))
                }
                PolicySettings::Fallback(policy) => {
                    let what = "a fallback policy cannot be used";
                    let wrong = |why| Failure::new("OUTR-0015", Exit::Usage, what).why(why);
                    effective.fallback = Some((name, convert::fallback(policy).map_err(wrong)?));
                }
                PolicySettings::Fault(fault) if fault.enabled => {
                    let rules = fault.rules.clone();
                    let lasts = fault.lasts;
                    effective.faults = Some(FaultSettings { rules, lasts });
                }
                PolicySettings::Fault(_) => {}
            }
        }
        Ok(effective)
    }
}

/// The caches and fallbacks, which targets that name the same one share.
#[derive(Default)]
struct Shared {
    caches: BTreeMap<String, Arc<HttpCache>>,
    fallbacks: BTreeMap<String, Arc<CallFallback>>,
}

impl Shared {
    fn policy(&mut self, effective: EffectivePolicy<'_>, seed: u64, now: Mono) -> CallPolicy {
        let operations = usize::try_from(effective.operations).unwrap_or(usize::MAX);
        let cache = effective.cache.map(|(name, settings)| {
            let made = || HttpCache::new(name, settings);
            Arc::clone(self.caches.entry(name.to_owned()).or_insert_with(made))
        });
        let fallback = effective.fallback.map(|(name, settings)| {
            let made = || CallFallback::new(name, settings);
            Arc::clone(self.fallbacks.entry(name.to_owned()).or_insert_with(made))
        });
        CallPolicy::seeded(effective.policy, operations, seed).with(CallOptions {
            repeat_all: effective.repeat_all,
            balance: effective.balance,
            sticky: effective.sticky,
            cache,
            fallback,
            faults: effective.faults.map(|faults| FaultInjection::begin(faults, now)),
            limits: CallerLimits::new(effective.limit, effective.caller_bulkhead, seed),
        })
    }
}

/// Whether a policy kind has a default for `target`. Policies that protect outgoing calls have none for inbound ones.
fn has_default(target: PolicyTarget, kind: PolicyKind) -> bool {
    let guards = match kind {
        _ if target == PolicyTarget::Inbound => return false,
        PolicyKind::Timeout | PolicyKind::Retry | PolicyKind::CircuitBreaker => return true,
        PolicyKind::Hedge | PolicyKind::LoadBalancer | PolicyKind::Cache | PolicyKind::Fallback => {
            return target == PolicyTarget::App;
        }
        // Fault injection needs an explicit target.
        PolicyKind::Fault => return false,
        PolicyKind::Bulkhead | PolicyKind::RateLimit | PolicyKind::Throttle => target,
    };
    matches!(guards, PolicyTarget::App | PolicyTarget::Component(_, Direction::Outbound))
}

#[cfg(test)]
mod tests {
    use super::{Policies, RECONNECT};
    use outrigger_kernel::Mono;
    use outrigger_resilience::{Backoff, Class};
    use outrigger_resources::{Body, ComponentBlock, Direction};
    use std::{path::Path, time::Duration};

    #[test]
    fn a_default_is_for_targets_that_no_resource_names() {
        let file = "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nspec:\n  policies:\n    timeouts: {short: 2s}\n    \
                    retries: {DefaultRetryPolicy: {duration: 1s, maxRetries: 4}}\n  targets:\n    apps: {pay: {timeout: short}, \
                    cart: {inbound: {}}}\n    components: {orders: {outbound: {timeout: short}}}\n";
        let (found, issues) = outrigger_resources::parse(Path::new("r.yaml"), file.as_bytes());
        assert!(issues.is_empty(), "{issues:?}");
        let Body::Resiliency(resource) = &found[0].body else { panic!("{found:?}") };
        let policies = Policies::new(vec![&**resource]);
        let retry = |id| policies.app(Some(id)).unwrap().policy.retry;
        assert_eq!(retry("pay"), None, "a payment is not sent five times");

        let usual = retry("other").expect("the default");
        assert_eq!(retry("cart"), Some(usual.clone()), "nothing is said of calls to it");
        assert!(usual.matching.has(Class::Http(503)) && !usual.matching.has(Class::Http(404)));
        let component = |name| {
            let block = ComponentBlock::Statestore;
            let way = Direction::Inbound;
            policies.component(name, block, way).unwrap().retry
        };
        assert!(component("orders").is_none() && component("other").is_some());
    }

    #[test]
    fn the_built_in_retries_can_be_overridden_by_name() {
        let seconds = Duration::from_secs;
        let usual = Policies::default().calls(1, Mono(0)).unwrap().reconnect();
        assert_eq!(usual.backoff, Backoff::Constant { delay: seconds(1) });
        assert_eq!(usual.max_retries, Some(3));

        for (configured, expected) in [("1", Some(3)), ("7", Some(7)), ("-1", None)] {
            let file = format!(
                "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nspec:\n  policies:\n    retries:\n      \
                 {RECONNECT}: {{duration: 2s, maxRetries: {configured}}}\n"
            );
            let (found, issues) = outrigger_resources::parse(Path::new("r.yaml"), file.as_bytes());
            assert!(issues.is_empty(), "{issues:?}");
            let Body::Resiliency(resource) = &found[0].body else { panic!("{found:?}") };
            let own = Policies::new(vec![&**resource]).calls(1, Mono(0)).unwrap().reconnect();
            assert_eq!(own.backoff, Backoff::Constant { delay: seconds(2) });
            assert_eq!(own.max_retries, expected);
        }
    }

    #[test]
    fn inbound_limits_in_a_later_file_leave_the_policies_of_calls_in_force() {
        let specs = [
            "{policies: {timeouts: {short: 2s}}, targets: {apps: {pay: {timeout: short}}}}",
            "{policies: {rateLimits: {few: {calls: 5}}}, targets: {apps: {pay: {inbound: {rateLimit: few}}}}}",
        ];
        let files = specs.map(|spec| {
            let file = format!("apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nspec: {spec}\n");
            outrigger_resources::parse(Path::new("r.yaml"), file.as_bytes()).0
        });
        let resources = files.iter().map(|found| match &found[0].body {
            Body::Resiliency(resource) => &**resource,
            other => panic!("{other:?}"),
        });
        let policies = Policies::new(resources.collect());
        assert!(policies.app(Some("pay")).unwrap().policy.timeout.is_some());
        assert!(policies.inbound("pay").unwrap().is_some());
    }
}
