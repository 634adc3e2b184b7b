//! The kinds of policies: their names in files and messages, and the default policy names for a target that names none.

use super::{
    answers::{CachePolicy, FallbackPolicy, FaultPolicy},
    attempts::{BreakerPolicy, RetryPolicy, TimeoutPolicy},
    limits::{BulkheadPolicy, LoadBalancerPolicy, RateLimitPolicy},
    setting::{UNIT, read},
};
use crate::{
    fields::{Fields, Report, read_duration, wrong_type},
    yaml::{Node, Value},
};
use outrigger_resilience::{HedgeSettings, ThrottleSettings};

/// A kind of policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PolicyKind {
    /// A timeout.
    Timeout,
    /// A retry policy.
    Retry,
    /// A circuit breaker.
    CircuitBreaker,
    /// A bulkhead.
    Bulkhead,
    /// A rate limit.
    RateLimit,
    /// A hedge.
    Hedge,
    /// A throttle.
    Throttle,
    /// A load balancer.
    LoadBalancer,
    /// A response cache.
    Cache,
    /// A fallback.
    Fallback,
    /// Fault injection, which has no default policy name.
    Fault,
}

/// For each kind, in order: its field in a target, its group under `policies`, and its name in messages.
const NAMES: [(PolicyKind, &str, &str, &str); 11] = [
    (PolicyKind::Timeout, "timeout", "timeouts", "timeout"),
    (PolicyKind::Retry, "retry", "retries", "retry policy"),
    (PolicyKind::CircuitBreaker, "circuitBreaker", "circuitBreakers", "circuit breaker"),
    (PolicyKind::Bulkhead, "bulkhead", "bulkheads", "bulkhead"),
    (PolicyKind::RateLimit, "rateLimit", "rateLimits", "rate limit"),
    (PolicyKind::Hedge, "hedge", "hedges", "hedge"),
    (PolicyKind::Throttle, "throttle", "throttles", "throttle"),
    (PolicyKind::LoadBalancer, "loadBalancer", "loadBalancers", "load balancer"),
    (PolicyKind::Cache, "cache", "caches", "cache"),
    (PolicyKind::Fallback, "fallback", "fallbacks", "fallback"),
    (PolicyKind::Fault, "fault", "faults", "fault"),
];

impl PolicyKind {
    /// All kinds.
    pub fn all() -> impl Iterator<Item = Self> {
        NAMES.iter().map(|(kind, ..)| *kind)
    }

    /// The field of a target that names a policy of this kind.
    #[must_use]
    pub fn key(self) -> &'static str {
        NAMES[self as usize].1
    }

    /// The mapping under `policies` that holds the policies of this kind.
    #[must_use]
    pub fn group(self) -> &'static str {
        NAMES[self as usize].2
    }

    /// The kind's name in messages.
    pub(crate) fn display_name(self) -> &'static str {
        NAMES[self as usize].3
    }
}

/// The settings of a policy.
#[derive(Clone, Debug, PartialEq)]
pub enum PolicySettings {
    /// Of `timeouts`.
    Timeout(TimeoutPolicy),
    /// Of `retries`.
    Retry(RetryPolicy),
    /// Of `circuitBreakers`.
    CircuitBreaker(BreakerPolicy),
    /// Of `bulkheads`.
    Bulkhead(BulkheadPolicy),
    /// Of `rateLimits`.
    RateLimit(RateLimitPolicy),
    /// Of `hedges`.
    Hedge(HedgeSettings),
    /// Of `throttles`.
    Throttle(ThrottleSettings),
    /// Of `loadBalancers`.
    LoadBalancer(LoadBalancerPolicy),
    /// Of `caches`.
    Cache(CachePolicy),
    /// Of `fallbacks`.
    Fallback(FallbackPolicy),
    /// Of `faults`.
    Fault(FaultPolicy),
}

impl PolicySettings {
    /// Reads a policy of a kind.
    pub(super) fn read(
        report: &mut Report,
        kind: PolicyKind,
        node: &Node,
        path: String,
    ) -> Option<Self> {
        if kind == PolicyKind::Timeout {
            match &node.value {
                Value::Map(_) => {}
                Value::List(_) => {
                    wrong_type(report, node, &path, "a duration");
                    return None;
                }
                Value::Scalar(scalar) => {
                    let attempt = read_duration(report, scalar, node.position, &path, UNIT)?;
                    let attempt = Some(attempt);
                    return Some(Self::Timeout(TimeoutPolicy { attempt, ..Default::default() }));
                }
            }
        }

        let fields = Fields::open(report, node, path)?;
        Some(match kind {
            PolicyKind::Timeout => Self::Timeout(read(report, fields)),
            PolicyKind::Retry => Self::Retry(read(report, fields)),
            PolicyKind::CircuitBreaker => Self::CircuitBreaker(read(report, fields)),
            PolicyKind::Bulkhead => Self::Bulkhead(read(report, fields)),
            PolicyKind::RateLimit => Self::RateLimit(read(report, fields)),
            PolicyKind::Hedge => Self::Hedge(read(report, fields)),
            PolicyKind::Throttle => Self::Throttle(read(report, fields)),
            PolicyKind::LoadBalancer => Self::LoadBalancer(read(report, fields)),
            PolicyKind::Cache => Self::Cache(read(report, fields)),
            PolicyKind::Fallback => Self::Fallback(read(report, fields)),
            PolicyKind::Fault => Self::Fault(read(report, fields)),
        })
    }
}

/// Which way a component is used.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Direction {
    /// From the component to the app.
    Inbound,
    /// From this process to the component.
    Outbound,
}

/// The block a component belongs to, as the default policies' names spell it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComponentBlock {
    /// `bindings`.
    Binding,
    /// `configuration`.
    Configuration,
    /// `lock`.
    Lock,
    /// `pubsub`.
    Pubsub,
    /// `crypto`.
    Crypto,
    /// `conversation`.
    Conversation,
    /// `secretstores`.
    Secretstore,
    /// `state`.
    Statestore,
}

/// The target of a policy.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PolicyTarget {
    /// Calls to an app.
    App,
    /// Calls to an actor.
    Actor,
    /// Use of a component.
    Component(ComponentBlock, Direction),
    /// Incoming calls of an app, from all its callers; has no default policy name.
    Inbound,
}

/// Names of policies that exist without being defined and may be redefined by a file.
pub const BUILT_IN_POLICIES: [&str; 5] = [
    "DaprBuiltInServiceRetries",
    "DaprBuiltInActorRetries",
    "DaprBuiltInActorReminderRetries",
    "DaprBuiltInInitializationRetries",
    "DaprBuiltInActorNotFoundRetries",
];

/// The names to try in order for a target without a policy of its own: the first that is defined wins.
#[must_use]
pub fn default_policy_names(target: PolicyTarget, kind: PolicyKind) -> Vec<String> {
    let stems = match target {
        PolicyTarget::App => vec!["App".into()],
        PolicyTarget::Actor => vec!["Actor".into()],
        PolicyTarget::Inbound => return Vec::new(),
        // Blocks, directions and kinds are spelled as their variants are.
        PolicyTarget::Component(block, direction) => vec![
            format!("{block:?}Component{direction:?}"),
            format!("Component{direction:?}"),
            "Component".into(),
        ],
    };
    let whole = std::iter::once(String::new());
    stems.into_iter().chain(whole).map(|stem| format!("Default{stem}{kind:?}Policy")).collect()
}
