//! Kind `Resiliency`: named policies, and which app, actor type or component uses which.
//!
//! Policies are read into the settings of the state machines that apply them. Each setting is a row of a table
//! (`setting.rs`), which fully describes it. Names in targets that no loaded document defines are reported by
//! [`crate::load()`], which sees all documents at once, because a policy may be defined in another file than the one
//! that uses it.

mod answers;
mod attempts;
mod kind;
mod limits;
mod reference;
mod setting;
mod targets;

use crate::{
    fields::{Fields, Report},
    issue::Origin,
    mention::Noun,
    value::Head,
};
pub use answers::{CachePolicy, FallbackPolicy, FaultPolicy, GrpcAnswer, StaticAnswer};
pub use attempts::{BreakerPolicy, RetryPolicy, RetryRules, TimeoutPolicy};
pub use kind::{
    BUILT_IN_POLICIES, ComponentBlock, Direction, PolicyKind, PolicySettings, PolicyTarget,
    default_policy_names,
};
pub use limits::{BulkheadPolicy, LoadBalancerPolicy, RateLimitPolicy, ShardPolicy};
pub use reference::{SettingRow, policy_settings, resiliency_schema};
pub use setting::KeyBy;
use std::collections::BTreeMap;
pub use targets::{ActorTarget, AppTarget, BreakerScope, ComponentTarget, PolicyNames, Targets};

/// A set of policies and their targets.
#[derive(Clone, Debug, PartialEq)]
pub struct Resiliency {
    /// Name, namespace, labels and scopes.
    pub head: Head,
    /// `spec.policies`, by kind and name.
    pub policies: BTreeMap<(PolicyKind, String), Policy>,
    /// `spec.targets`.
    pub targets: Targets,
    /// Where the document begins.
    pub origin: Origin,
}

/// A policy with its position.
#[derive(Clone, Debug, PartialEq)]
pub struct Policy {
    /// The policy's settings.
    pub settings: PolicySettings,
    /// The position of the policy's name.
    pub origin: Origin,
}

impl Resiliency {
    pub(crate) fn read(report: &mut Report, fields: &mut Fields<'_>, head: Head) -> Option<Self> {
        let origin = report.origin(fields.position());
        let Some(mut spec) = fields.object(report, "spec") else {
            fields.missing(report, "spec");
            return None;
        };
        let policies = spec.object(report, "policies").map(|fields| policies(report, fields));
        let targets = spec.object(report, "targets").map(|fields| Targets::read(report, fields));
        spec.finish_spec(report);
        let policies = policies.unwrap_or_default();
        let targets = targets.unwrap_or_default();
        Some(Self { head, policies, targets, origin })
    }
}

fn policies(report: &mut Report, mut fields: Fields<'_>) -> BTreeMap<(PolicyKind, String), Policy> {
    let mut policies = BTreeMap::new();
    for kind in PolicyKind::all() {
        let positions = fields.key_positions(kind.group());
        let entries = fields.entries(report, kind.group()).unwrap_or_default();
        for ((name, node, path), (_, position)) in entries.into_iter().zip(positions) {
            let origin = report.origin(position);
            let settings = PolicySettings::read(report, kind, node, path);
            if let Some(PolicySettings::Fallback(FallbackPolicy { target: Some(target), .. })) =
                &settings
            {
                report.mention(
                    Noun::Callee,
                    target,
                    "target",
                    node.get("target").unwrap_or(node).position,
                );
            }
            let policy = settings.map(|settings| Policy { settings, origin });
            policies.extend(policy.map(|policy| ((kind, name.to_owned()), policy)));
        }
    }
    fields.finish(report);
    policies
}
