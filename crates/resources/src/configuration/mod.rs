//! Kind `Configuration`: how the runtime itself behaves.
//!
//! Several files may be given; each overrides the earlier ones field by field, and lists as a whole. That is why nearly
//! every field is optional here: absent must stay distinct from a value that happens to be the default. Fields that
//! this version does not use are validated and discarded.

mod access;
mod idempotency;
mod read;
pub(crate) mod replaced;
mod section;
mod telemetry;

pub use access::{
    AccessControl, Action, ApiAccess, ApiProtocol, ApiRule, AppPolicy, Operation, SecretScope,
};
pub use idempotency::Idempotency;
pub use telemetry::{Metrics, Otel, OtelProtocol, Tracing};

use crate::{issue::Origin, value::Head};
use std::{collections::BTreeMap, time::Duration};

/// How the runtime behaves.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct Configuration {
    /// Name, namespace, labels. Configurations have no scopes.
    pub head: Head,
    /// `features`.
    pub features: Option<Vec<Feature>>,
    /// `api`: which parts of the API are served.
    pub api: ApiAccess,
    /// `secrets.scopes`.
    pub secret_scopes: Option<Vec<SecretScope>>,
    /// `accessControl`: which apps may call this app.
    pub access_control: AccessControl,
    /// `httpPipeline.handlers`: the middleware for requests to the API, in order.
    pub http_pipeline: Option<Vec<Handler>>,
    /// `appHttpPipeline.handlers`: the middleware for calls to the app, in order.
    pub app_http_pipeline: Option<Vec<Handler>>,
    /// `nameResolution`.
    pub name_resolution: NameResolution,
    /// `tracing`.
    pub tracing: Tracing,
    /// `metrics`, and `metric` below it.
    pub metrics: Metrics,
    /// `mtls`.
    pub mtls: Mtls,
    /// `components.deny`: component types that may not be loaded.
    pub components_deny: Option<Vec<String>>,
    /// `workflow`.
    pub workflow: Workflow,
    /// `idempotency`, if it is enabled.
    pub idempotency: Option<Idempotency>,
    /// `logging.apiLogging`.
    pub api_logging: ApiLogging,
    /// The position of each document that was merged into this configuration, in reading order.
    pub origins: Vec<Origin>,
}

/// Concurrency limits of workflows, and their retention after they end.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Workflow {
    /// `maxConcurrentWorkflowInvocations`: the limit on concurrent workflow turns per process; 0 for no limit.
    pub turns_max: Option<u32>,
    /// `maxConcurrentActivityInvocations`: the limit on concurrent activities per process; 0 for no limit.
    pub activities_max: Option<u32>,
    /// `globalMaxConcurrentWorkflowInvocations`: the limit on concurrent turns over all processes; 0 for no limit.
    pub all_turns_max: Option<u32>,
    /// `globalMaxConcurrentActivityInvocations`: the limit on concurrent activities over all processes; 0 for no limit.
    pub all_activities_max: Option<u32>,
    /// `workflowConcurrencyLimits`: the limits on concurrent turns over all processes, by workflow name.
    pub named_turns_max: BTreeMap<String, u32>,
    /// `activityConcurrencyLimits`: the limits on concurrent activities over all processes, by activity name.
    pub named_activities_max: BTreeMap<String, u32>,
    /// `activityTimeouts`: how long an activity may take, by name; 0 for no limit.
    pub activity_timeouts: BTreeMap<String, Duration>,
    /// `stateRetentionPolicy.completed`, or `anyTerminal`.
    pub completed_kept: Option<Duration>,
    /// `stateRetentionPolicy.failed`, or `anyTerminal`.
    pub failed_kept: Option<Duration>,
    /// `stateRetentionPolicy.terminated`, or `anyTerminal`.
    pub terminated_kept: Option<Duration>,
}

impl Configuration {
    /// Whether the feature called `name` is switched on or off; `None` if it is not listed.
    #[must_use]
    pub fn feature(&self, name: &str) -> Option<bool> {
        let found = self.features.iter().flatten().find(|feature| feature.name == name);
        found.map(|feature| feature.enabled)
    }

    /// Whether a component of this type (`state.redis`, `v1`) may be loaded: `components.deny` names types, with or
    /// without a version, as `state.redis` or `state.redis/v1`.
    #[must_use]
    pub fn component_allowed(&self, type_name: &str, version: &str) -> bool {
        let denied = self.components_deny.as_deref().unwrap_or_default();
        !denied.iter().any(|entry| match entry.split_once('/') {
            Some((name, v)) => {
                name.eq_ignore_ascii_case(type_name) && v.eq_ignore_ascii_case(version)
            }
            None => entry.eq_ignore_ascii_case(type_name),
        })
    }

    /// Whether the app may read `secret` of the store called `store`.
    #[must_use]
    pub fn secret_allowed(&self, store: &str, secret: &str) -> bool {
        let scopes = self.secret_scopes.as_deref().unwrap_or_default();
        scopes.iter().find(|scope| scope.store_name == store).is_none_or(|s| s.allows(secret))
    }
}

/// `features[]`: a switch by name.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Feature {
    /// The feature's name.
    pub name: String,
    /// On or off.
    pub enabled: bool,
}

/// `httpPipeline.handlers[]`: a middleware component.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Handler {
    /// The component's name.
    pub name: String,
    /// Its type, such as `middleware.http.bearer`; lower-cased.
    pub type_name: String,
    /// Its version.
    pub version: String,
    /// `selector.fields`: names and values of fields that a request has to have.
    pub selector: Vec<(String, String)>,
    /// The handler's position in its file.
    pub origin: Origin,
}

/// `nameResolution`: how app ids become addresses.
#[derive(Clone, Debug, Default, PartialEq)]
pub struct NameResolution {
    /// `component`, such as `mdns` or `sqlite`.
    pub component: Option<String>,
    /// `version`.
    pub version: Option<String>,
    /// `configuration`, whose shape depends on the component.
    pub configuration: Option<serde_json::Value>,
}

/// `mtls`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Mtls {
    /// `enabled`.
    pub enabled: Option<bool>,
    /// `workloadCertTTL`.
    pub workload_cert_ttl: Option<Duration>,
    /// `allowedClockSkew`.
    pub allowed_clock_skew: Option<Duration>,
}

/// `logging.apiLogging`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ApiLogging {
    /// `enabled`; the command line overrides it.
    pub enabled: Option<bool>,
    /// `obfuscateURLs`: log the route, not the path.
    pub obfuscate_urls: Option<bool>,
    /// `omitHealthChecks`.
    pub omit_health_checks: Option<bool>,
}
