//! The output of `policy explain`: each policy of a target in the order in which a call meets it, with its origin.

use super::{EffectivePolicy, Policies, RECONNECT, describe};
use outrigger_calls::StickyBy;
use outrigger_command::failure::Failure;
use outrigger_kernel::Mono;
use outrigger_resilience::{BalanceSettings, BudgetSettings, Policy, Retry, Strategy};
use outrigger_resources::PolicyKind;

/// One part of a target's policy, as `policy explain` shows it.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PolicyPart {
    /// Its name.
    pub part: &'static str,
    /// What it does.
    pub description: String,
    /// The policy and its place in a file, or the default.
    pub from: String,
}

const BUILT_IN: &str = "built-in default";

/// The parts in the order in which a call meets them.
const ORDER: [&str; 15] = [
    "fallback",
    "cache",
    "overall",
    "rate",
    "throttle",
    "retry",
    "restraint",
    "hedge",
    "budget",
    "breaker",
    "bulkhead",
    "connect",
    "balance",
    "attempt",
    "fault",
];

impl EffectivePolicy<'_> {
    /// The parts in order.
    pub fn explained(&self) -> Vec<PolicyPart> {
        let balance = self.balance.as_ref();
        let more = [
            ("fallback", self.fallback.as_ref().map(|(_, settings)| describe::fallback(settings))),
            ("cache", self.cache.as_ref().map(|(_, settings)| describe::cache(settings))),
            ("rate", self.limit.as_ref().map(describe::limit)),
            ("bulkhead", self.caller_bulkhead.as_ref().map(describe::caller_bulkhead)),
            ("balance", balance.map(|balance| describe_balance(balance, self.sticky.as_ref()))),
            ("fault", self.faults.as_ref().map(describe::faults)),
        ];
        let mut parts = self.policy.explain();
        parts.extend(more.into_iter().filter_map(|(part, description)| Some((part, description?))));
        parts.sort_by_key(|(part, _)| ORDER.iter().position(|known| known == part));

        let parts = parts.into_iter();
        parts
            .map(|(part, description)| PolicyPart { part, description, from: self.origin(part) })
            .collect()
    }

    fn origin(&self, part: &str) -> String {
        let kind = match part {
            "overall" | "attempt" | "connect" => PolicyKind::Timeout,
            "retry" | "restraint" => PolicyKind::Retry,
            "budget" if self.policy.budget != Some(BudgetSettings::default()) => PolicyKind::Retry,
            "breaker" => PolicyKind::CircuitBreaker,
            "bulkhead" => PolicyKind::Bulkhead,
            "rate" => PolicyKind::RateLimit,
            "hedge" => PolicyKind::Hedge,
            "throttle" => PolicyKind::Throttle,
            "balance" => PolicyKind::LoadBalancer,
            "cache" => PolicyKind::Cache,
            "fallback" => PolicyKind::Fallback,
            "fault" => PolicyKind::Fault,
            _ => return BUILT_IN.to_owned(),
        };

        let chosen = self.chosen.iter().find(|(chosen, ..)| *chosen == kind);
        chosen.map_or(BUILT_IN.to_owned(), |(kind, name, origin)| {
            format!("{}.{name} at {origin}", kind.group())
        })
    }
}

fn describe_balance(balance: &BalanceSettings, sticky: Option<&StickyBy>) -> String {
    let by = match sticky {
        Some(StickyBy::Header(name)) => format!("the header {name}"),
        Some(StickyBy::Cookie(name)) => format!("the cookie {name}"),
        None => "nothing".to_owned(),
    };
    let at_home = match balance.strategy {
        Strategy::Sticky { load_factor } => {
            format!(
                "the instance that {by} belongs to, unless it has {load_factor} times the average load"
            )
        }
        _ => String::new(),
    };

    let picks = match balance.strategy {
        Strategy::PeakEwma => "the better of two random instances, by latency and load",
        Strategy::LeastLoaded => "the instance with the fewest calls in flight",
        Strategy::RoundRobin => "each instance in turn",
        Strategy::Random => "any instance",
        Strategy::Sticky { .. } => at_home.as_str(),
    };

    let ejects = balance.outliers.as_ref().map(|outliers| {
        format!(
            "; ejected for {:?} after {} failures in a row, or when it does worse than the others",
            outliers.ejection_base, outliers.consecutive_failures
        )
    });
    picks.to_owned() + &ejects.unwrap_or_default()
}

impl Policies<'_> {
    /// Describes the built-in retries for an unreachable app, which apply if the target has no retry policy.
    pub fn reconnect_explained(&self) -> Result<PolicyPart, Failure> {
        let retry = self.calls(0, Mono(0))?.reconnect();
        let waits = Policy { retry: Some(Retry::clone(&retry)), ..Policy::default() };
        let description = waits.explain().into_iter().find(|(part, _)| *part == "retry");
        let description = description.map(|(_, description)| description).unwrap_or_default();
        let description = description.split(", after").next().unwrap_or_default();
        let from = self.reconnect().map_or(BUILT_IN.to_owned(), |policy| {
            format!("retries.{RECONNECT} at {}", policy.origin)
        });
        let description = format!("when connecting fails: {description}");
        Ok(PolicyPart { part: "reconnect", description, from })
    }
}

#[cfg(test)]
mod tests {
    use super::{Policies, RECONNECT};
    use outrigger_resources::Body;
    use std::path::Path;

    const FILE: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: shop}
spec:
  policies:
    timeouts:
      patient: {attempt: 2s, overall: 10s}
    retries:
      careful: {policy: exponential, jitter: full, maxInterval: 5s, maxRetries: 2}
      DaprBuiltInServiceRetries: {duration: 2s, maxRetries: 5}
    bulkheads:
      DefaultAppBulkheadPolicy: {maxConcurrent: 10, maxQueue: 0}
    rateLimits:
      hundred: {calls: 100, period: 1s, burst: 10, shared: true}
  targets:
    apps:
      cart: {timeout: patient, retry: careful, rateLimit: hundred}
";

    #[test]
    fn every_part_names_its_origin() {
        let (found, issues) = outrigger_resources::parse(Path::new("r.yaml"), FILE.as_bytes());
        assert!(issues.is_empty(), "{issues:?}");
        let Body::Resiliency(resource) = &found[0].body else { panic!("{found:?}") };
        let policies = Policies::new(vec![&**resource]);
        let lines: Vec<String> = policies
            .app(Some("cart"))
            .unwrap()
            .explained()
            .into_iter()
            .map(|part| format!("{}: {} [{}]", part.part, part.description, part.from))
            .collect();

        assert_eq!(
            lines,
            [
                "overall: 10s for the call, queues and waits included [timeouts.patient at r.yaml:7:7]",
                "rate: 100 calls in 1s, 10 at once, by all who share it [rateLimits.hundred at r.yaml:14:7]",
                "retry: up to 2 times, waits of up to 50ms doubling to 5s, after no answer, HTTP \
                 408,429,500,502-504, gRPC 2,4,8,10,13-14 [retries.careful at r.yaml:9:7]",
                "restraint: only what was not sent or may be repeated; Retry-After up to 20s; after overload waits of up \
                 to 1s doubling to 5s [retries.careful at r.yaml:9:7]",
                "budget: retries and hedges for 10 % of the calls, 3 a second at least; 20 % of those under way, 3 at \
                 least [built-in default]",
                "attempt: 2s [timeouts.patient at r.yaml:7:7]",
            ]
        );

        let others = policies.app(Some("other")).unwrap().explained();
        assert_eq!(
            others
                .iter()
                .map(|part| format!("{}: {} [{}]", part.part, part.description, part.from))
                .collect::<Vec<_>>(),
            [
                "bulkhead: 10 at once; 0 may wait, 50ms at most [bulkheads.DefaultAppBulkheadPolicy at r.yaml:12:7]"
            ],
            "a default is for targets that name nothing"
        );

        let reconnect = policies.reconnect_explained().unwrap();
        assert_eq!(reconnect.description, "when connecting fails: up to 5 times, waits of 2s");
        assert_eq!(reconnect.from, format!("retries.{RECONNECT} at r.yaml:10:7"));
    }
}
