//! The `targets` of a `Resiliency` resource: which app, actor type or component uses which named policies.

use super::kind::PolicyKind;
use crate::{
    fields::{Fields, Report},
    issue::Origin,
    mention::Noun,
};
use std::{collections::BTreeMap, ops::RangeInclusive};

/// The range of `circuitBreakerCacheSize`; more breakers would be a mistake and waste memory.
pub(super) const CACHE_SIZES: RangeInclusive<u32> = 1..=1_000_000;
/// The kinds of policy that a component's `outbound` can name.
pub(super) const OUTBOUND: [PolicyKind; 6] = [
    PolicyKind::Timeout,
    PolicyKind::Retry,
    PolicyKind::CircuitBreaker,
    PolicyKind::Bulkhead,
    PolicyKind::RateLimit,
    PolicyKind::Throttle,
];
pub(super) const COMMON: [PolicyKind; 3] =
    [PolicyKind::Timeout, PolicyKind::Retry, PolicyKind::CircuitBreaker];
pub(super) const APP_INBOUND: [PolicyKind; 2] = [PolicyKind::Bulkhead, PolicyKind::RateLimit];

/// The policies that each target uses.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Targets {
    /// `apps`, by app id.
    pub apps: BTreeMap<String, AppTarget>,
    /// `actors`, by actor type.
    pub actors: BTreeMap<String, ActorTarget>,
    /// `components`, by component name.
    pub components: BTreeMap<String, ComponentTarget>,
}

/// The names of policies, at most one of a kind.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct PolicyNames {
    /// The names.
    pub names: BTreeMap<PolicyKind, String>,
    /// The position of the names; `None` when the target gives none.
    pub origin: Option<Origin>,
}

/// Policies for calls to an app.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AppTarget {
    /// The policies.
    pub policies: PolicyNames,
    /// `inbound`: policies for the app's incoming calls from all callers; applied where the app runs.
    pub inbound: Option<PolicyNames>,
    /// `circuitBreakerCacheSize`: the number of breakers kept (100).
    pub circuit_breaker_cache_size: u32,
}

/// Policies for calls to actors of a type.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ActorTarget {
    /// The policies.
    pub policies: PolicyNames,
    /// `circuitBreakerScope`.
    pub circuit_breaker_scope: BreakerScope,
    /// `circuitBreakerCacheSize`: the number of breakers kept (5000).
    pub circuit_breaker_cache_size: u32,
}

/// The actors that share one breaker.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum BreakerScope {
    /// All actors of the type.
    #[default]
    Type,
    /// One breaker per actor.
    Id,
    /// Both at once.
    Both,
}

/// Policies for a component.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ComponentTarget {
    /// From this process to the component.
    pub outbound: PolicyNames,
    /// From the component to the app.
    pub inbound: PolicyNames,
}

impl PolicyNames {
    fn read(
        report: &mut Report,
        fields: &mut Fields<'_>,
        kinds: impl IntoIterator<Item = PolicyKind>,
    ) -> Self {
        let name = |kind: PolicyKind| Some((kind, fields.string(report, kind.key())?));
        let names = kinds.into_iter().filter_map(name).collect();
        Self { names, origin: Some(report.origin(fields.position())) }
    }

    /// Reads the names in a nested mapping of the target.
    fn read_nested(
        report: &mut Report,
        fields: &mut Fields<'_>,
        name: &'static str,
        kinds: &[PolicyKind],
    ) -> Option<Self> {
        let mut nested = fields.object(report, name)?;
        let names = Self::read(report, &mut nested, kinds.iter().copied());
        nested.finish(report);
        Some(names)
    }
}

impl Targets {
    pub(super) fn read(report: &mut Report, mut fields: Fields<'_>) -> Self {
        let targets = Self {
            apps: named(report, &mut fields, "apps", |report, app| AppTarget {
                policies: PolicyNames::read(report, app, PolicyKind::all()),
                inbound: PolicyNames::read_nested(report, app, "inbound", &APP_INBOUND),
                circuit_breaker_cache_size: cache_size(report, app, 100),
            }),
            actors: named(report, &mut fields, "actors", |report, actor| ActorTarget {
                policies: PolicyNames::read(report, actor, COMMON),
                circuit_breaker_scope: actor
                    .choice(report, "circuitBreakerScope", &SCOPES)
                    .unwrap_or_default(),
                circuit_breaker_cache_size: cache_size(report, actor, 5_000),
            }),
            components: named(report, &mut fields, "components", |report, component| {
                let mut direction =
                    |name, kinds| PolicyNames::read_nested(report, component, name, kinds);
                ComponentTarget {
                    outbound: direction("outbound", &OUTBOUND).unwrap_or_default(),
                    inbound: direction("inbound", &COMMON).unwrap_or_default(),
                }
            }),
        };

        for (name, position) in fields.key_positions("apps") {
            let has_limits = targets.apps.get(name).is_some_and(|app| app.inbound.is_some());
            report.mention(Noun::Callee, name, "targets.apps", position).denies = has_limits;
        }
        for (name, position) in fields.key_positions("components") {
            report.mention(Noun::Component(None), name, "targets.components", position);
        }
        fields.finish(report);
        targets
    }
}

pub(super) const SCOPES: [(&str, BreakerScope); 3] =
    [("type", BreakerScope::Type), ("id", BreakerScope::Id), ("both", BreakerScope::Both)];

fn cache_size(report: &mut Report, fields: &mut Fields<'_>, default: u32) -> u32 {
    fields.integer(report, "circuitBreakerCacheSize", CACHE_SIZES).unwrap_or(default)
}

/// Reads each value of a mapping of names as a mapping of fields.
fn named<T>(
    report: &mut Report,
    fields: &mut Fields<'_>,
    name: &'static str,
    read: impl Fn(&mut Report, &mut Fields<'_>) -> T,
) -> BTreeMap<String, T> {
    let mut targets = BTreeMap::new();
    for (key, node, path) in fields.entries(report, name).unwrap_or_default() {
        let Some(mut entry) = Fields::open(report, node, path) else { continue };
        targets.insert(key.to_owned(), read(report, &mut entry));
        entry.finish(report);
    }
    targets
}
