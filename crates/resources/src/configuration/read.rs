//! Reading kind `Configuration`.

use super::{
    Action, ApiProtocol, ApiRule, AppPolicy, Configuration, Feature, Handler, Idempotency, Mtls,
    Operation, SecretScope, Workflow,
    section::{section, set},
    telemetry::{read_metrics, read_tracing},
};
use crate::{
    codes,
    fields::{Fields, Report},
    issue::{Issue, Severity},
    protection::keys::refuse_swallowed,
    spellings::nearest,
    value::Head,
};
use std::collections::{BTreeMap, BTreeSet};

const ACTIONS: [(&str, Action); 2] = [("allow", Action::Allow), ("deny", Action::Deny)];

const API_VERSIONS: [&str; 4] = ["v1", "v1alpha1", "v1alpha2", "v1beta1"];

impl Configuration {
    /// Merges a document into this configuration.
    pub(crate) fn read(mut self, report: &mut Report, fields: &mut Fields<'_>, head: Head) -> Self {
        if !head.name.is_empty() {
            self.head = head;
        }
        self.origins.push(report.origin(fields.position()));
        if fields.get("spec").is_none() {
            let message = "the Configuration has no spec, and so restricts nothing; unless the file is cut off, write `spec: {}`";
            report.warn(codes::MISSING_FIELD, fields.position_of("spec"), message);
        }
        section(report, fields, "spec", |report, spec| self.read_spec(report, spec));
        self
    }

    fn read_spec(&mut self, report: &mut Report, spec: &mut Fields<'_>) {
        let features = spec.objects(report, "features");
        let features =
            features.map(|items| items.into_iter().map(|f| read_feature(report, f)).collect());
        set(&mut self.features, features);
        section(report, spec, "api", |report, api| {
            set(&mut self.api.allowed, read_api_rules(report, api, &self.api.names, "allowed"));
            set(&mut self.api.denied, read_api_rules(report, api, &self.api.names, "denied"));
        });
        section(report, spec, "secrets", |report, secrets| {
            set(&mut self.secret_scopes, read_secret_scopes(report, secrets));
        });
        section(report, spec, "accessControl", |report, fields| {
            let control = &mut self.access_control;
            set(&mut control.default_action, fields.choice(report, "defaultAction", &ACTIONS));
            set(&mut control.trust_domain, fields.string(report, "trustDomain"));
            set(&mut control.policies, read_app_policies(report, fields));
        });
        section(report, spec, "httpPipeline", |report, fields| {
            set(&mut self.http_pipeline, read_handlers(report, fields));
        });
        section(report, spec, "appHttpPipeline", |report, fields| {
            set(&mut self.app_http_pipeline, read_handlers(report, fields));
        });
        section(report, spec, "nameResolution", |report, fields| {
            let resolution = &mut self.name_resolution;
            set(&mut resolution.component, fields.string(report, "component"));
            set(&mut resolution.version, fields.string(report, "version"));
            if let Some(node) = fields.get("configuration") {
                refuse_swallowed(report, node, &fields.path_of("configuration"));
                resolution.configuration = Some(node.to_json());
            }
        });
        section(report, spec, "tracing", |report, fields| {
            read_tracing(report, fields, &mut self.tracing);
        });
        for name in ["metric", "metrics"] {
            section(report, spec, name, |report, fields| {
                read_metrics(report, fields, &mut self.metrics);
            });
        }

        section(report, spec, "mtls", |report, fields| read_mtls(report, fields, &mut self.mtls));
        section(report, spec, "components", |report, fields| {
            set(&mut self.components_deny, fields.texts(report, "deny"));
        });
        section(report, spec, "logging", |report, fields| {
            section(report, fields, "apiLogging", |report, fields| {
                let logging = &mut self.api_logging;
                set(&mut logging.enabled, fields.switch(report, "enabled"));
                set(&mut logging.obfuscate_urls, fields.switch(report, "obfuscateURLs"));
                set(&mut logging.omit_health_checks, fields.switch(report, "omitHealthChecks"));
            });
        });
        self.read_features(report, spec);
    }

    /// Reads the sections of single features.
    fn read_features(&mut self, report: &mut Report, spec: &mut Fields<'_>) {
        section(report, spec, "idempotency", |report, fields| {
            self.idempotency = Idempotency::read(report, fields, self.idempotency.take());
        });
        section(report, spec, "wasm", |report, fields| {
            fields.switch(report, "strictSandbox");
        });
        section(report, spec, "workflow", |report, fields| {
            read_workflow(report, fields, &mut self.workflow);
        });
        section(report, spec, "actors", |report, fields| {
            for mut store in fields.objects(report, "stateStores").unwrap_or_default() {
                store.required(report, "name");
                store.texts(report, "actorTypes");
                store.finish(report);
            }
        });
        for (name, feature) in
            [("wasm", "WebAssembly"), ("actors", "state stores for single actor types")]
        {
            note_no_effect(report, spec, name, feature);
        }
    }
}

/// Notes that the field `name` has no effect, because this build has no `feature`.
fn note_no_effect(report: &mut Report, fields: &Fields<'_>, name: &str, feature: &str) {
    if fields.has(name) {
        let message =
            format!("{} has no effect: this build has no {feature}", fields.path_of(name));
        report.note(codes::NO_EFFECT, fields.position_of(name), message);
    }
}

fn read_feature(report: &mut Report, mut fields: Fields<'_>) -> Feature {
    let name = fields.required(report, "name");
    let enabled = fields.switch(report, "enabled").unwrap_or(false);
    if enabled && name.eq_ignore_ascii_case("WorkflowHistorySigning") {
        let message = format!("{name} is enabled, but this build does not sign workflow histories");
        report.error(codes::PROTECTION_NOT_SERVED, fields.position_of("name"), message);
    }
    fields.finish(report);
    Feature { name, enabled }
}

fn read_api_rules(
    report: &mut Report,
    fields: &mut Fields<'_>,
    api_names: &[&'static str],
    name: &'static str,
) -> Option<Vec<ApiRule>> {
    let entries = fields.objects(report, name)?;
    // A wrong name in the deny list would leave open what it was meant to close.
    let unknown = if name == "denied" { Severity::Error } else { Severity::Warning };
    Some(
        entries
            .into_iter()
            .flat_map(|entry| read_api_rule(report, entry, api_names, unknown))
            .collect(),
    )
}

/// Reads an entry; `unknown` is the severity of a name that is not `api_names`.
fn read_api_rule(
    report: &mut Report,
    mut fields: Fields<'_>,
    api_names: &[&'static str],
    unknown: Severity,
) -> Vec<ApiRule> {
    let name = fields.required(report, "name");
    if !name.is_empty() && !api_names.is_empty() && !api_names.contains(&name.as_str()) {
        let origin = report.origin(fields.position_of("name"));
        let message = format!("there is no part of the API called \"{name}\"");
        let issue = Issue::new(unknown, codes::BAD_VALUE, origin, message);
        report.push(issue.did_you_mean(nearest(&name, api_names.iter().copied())));
    }

    let version = read_api_version(report, &mut fields);
    let protocols = [("http", ApiProtocol::Http), ("grpc", ApiProtocol::Grpc)];
    let protocol = fields.choice(report, "protocol", &protocols);
    fields.finish(report);
    // A rule without a protocol applies to both, which is the safer reading for a deny list.
    let both = protocols.map(|(_, protocol)| protocol);
    let selected = protocol.as_ref().map_or(both.as_slice(), std::slice::from_ref);
    let rule = |&protocol| ApiRule { name: name.clone(), version: version.clone(), protocol };
    selected.iter().map(rule).collect()
}

/// The version in its short form: `v1.0-alpha1` and `v1alpha1` are the same.
fn read_api_version(report: &mut Report, fields: &mut Fields<'_>) -> String {
    let text = fields.required(report, "version");
    let short = text.to_ascii_lowercase().replace("v1.0-", "v1").replace("v1.0", "v1");
    if !text.is_empty() && !API_VERSIONS.contains(&short.as_str()) {
        let path = fields.path_of("version");
        let versions = API_VERSIONS.join(", ");
        let message = format!("{path} must be one of {versions}, not \"{text}\"");
        report.error(codes::BAD_VALUE, fields.position_of("version"), message);
    }
    short
}

fn read_secret_scopes(report: &mut Report, fields: &mut Fields<'_>) -> Option<Vec<SecretScope>> {
    let mut names = BTreeSet::new();
    let mut scopes = Vec::new();
    for mut entry in fields.objects(report, "scopes")? {
        let scope = SecretScope {
            store_name: entry.required(report, "storeName"),
            default_access: entry
                .choice(report, "defaultAccess", &ACTIONS)
                .unwrap_or(Action::Allow),
            allowed: entry.texts(report, "allowedSecrets").unwrap_or_default(),
            denied: entry.texts(report, "deniedSecrets").unwrap_or_default(),
        };

        if !names.insert(scope.store_name.clone()) {
            // An error, because choosing either scope would lose the other's restriction.
            let message = format!("the store \"{}\" has two scopes", scope.store_name);
            report.error(codes::DUPLICATE_NAME, entry.position(), message);
        }
        entry.finish(report);
        scopes.push(scope);
    }
    Some(scopes)
}

fn read_app_policies(report: &mut Report, fields: &mut Fields<'_>) -> Option<Vec<AppPolicy>> {
    let mut policies = Vec::<AppPolicy>::new();
    let mut first_of_caller = BTreeMap::new();
    for entry in fields.objects(report, "policies")? {
        let origin = report.origin(entry.position());
        let policy = read_app_policy(report, entry);
        let caller = [&policy.app_id, &policy.namespace, &policy.trust_domain].map(String::clone);
        let first = *first_of_caller.entry(caller).or_insert(policies.len());
        if policies.get(first).is_some_and(|first| *first != policy) {
            let message = format!(
                "the caller {} has two policies, and the second would never apply",
                policy.app_id
            );
            report.push(
                Issue::error(codes::PROTECTION_VOID, origin, message)
                    .remedy("Join the two policies."),
            );
        }
        policies.push(policy);
    }
    Some(policies)
}

fn read_app_policy(report: &mut Report, mut fields: Fields<'_>) -> AppPolicy {
    let app_id = fields.required(report, "appId");
    let default_action = fields.choice(report, "defaultAction", &ACTIONS);
    let trust_domain = fields.required(report, "trustDomain");
    let namespace = fields.required(report, "namespace");
    let mut operations = Vec::<Operation>::new();
    for entry in fields.objects(report, "operations").unwrap_or_default() {
        let origin = report.origin(entry.position());
        let operation = read_operation(report, entry);
        if operation.action == Action::Deny
            && let Some(earlier) = operations.iter().find(|earlier| earlier.covers(&operation))
            && earlier.action == Action::Allow
        {
            let message = format!(
                "{} is never denied: {} comes first and allows it",
                operation.name, earlier.name
            );
            let issue = Issue::error(codes::PROTECTION_VOID, origin, message);
            report.push(issue.remedy(
                "The first operation that matches decides, so put the narrower one first.",
            ));
        }
        operations.push(operation);
    }
    fields.finish(report);
    AppPolicy { app_id, default_action, trust_domain, namespace, operations }
}

fn read_operation(report: &mut Report, mut fields: Fields<'_>) -> Operation {
    let name = fields.required(report, "name");
    let name = if name.starts_with('/') { name } else { format!("/{name}") };
    let verbs = fields.texts(report, "httpVerb").unwrap_or_default();
    let action = fields.choice(report, "action", &ACTIONS);
    if action.is_none() && fields.get("action").is_none() {
        fields.missing(report, "action");
    }
    fields.finish(report);
    let verbs = verbs.into_iter().map(|verb| verb.to_ascii_uppercase()).collect();
    Operation { name, verbs, action: action.unwrap_or(Action::Deny) }
}

fn read_handlers(report: &mut Report, fields: &mut Fields<'_>) -> Option<Vec<Handler>> {
    let mut handlers = Vec::new();
    for mut handler in fields.objects(report, "handlers")? {
        let name = handler.required(report, "name");
        let type_name = handler.required(report, "type").to_ascii_lowercase();
        let version = handler.string(report, "version").unwrap_or_else(|| "v1".to_owned());
        let mut selector = Vec::new();
        section(report, &mut handler, "selector", |report, fields| {
            for mut pair in fields.objects(report, "fields").unwrap_or_default() {
                selector.push((pair.required(report, "field"), pair.required(report, "value")));
                pair.finish(report);
            }
        });

        let origin = report.origin(handler.position());
        handler.finish(report);
        handlers.push(Handler { name, type_name, version, selector, origin });
    }
    Some(handlers)
}

fn read_mtls(report: &mut Report, fields: &mut Fields<'_>, mtls: &mut Mtls) {
    set(&mut mtls.enabled, fields.switch(report, "enabled"));
    set(&mut mtls.workload_cert_ttl, fields.duration(report, "workloadCertTTL", None));
    set(&mut mtls.allowed_clock_skew, fields.duration(report, "allowedClockSkew", None));
    for name in ["sentryAddress", "controlPlaneTrustDomain", "tokenValidators"] {
        note_no_effect(report, fields, name, "control plane");
    }

    fields.string(report, "sentryAddress");
    fields.string(report, "controlPlaneTrustDomain");
    for mut validator in fields.objects(report, "tokenValidators").unwrap_or_default() {
        validator.required(report, "name");
        validator.get("options");
        validator.finish(report);
    }
}

fn read_workflow(report: &mut Report, fields: &mut Fields<'_>, workflow: &mut Workflow) {
    const COUNT_MAX: u32 = i32::MAX.unsigned_abs();
    let turns = fields.integer(report, "maxConcurrentWorkflowInvocations", 0..=COUNT_MAX);
    let activities = fields.integer(report, "maxConcurrentActivityInvocations", 0..=COUNT_MAX);
    set(&mut workflow.turns_max, turns);
    set(&mut workflow.activities_max, activities);

    let all_turns = fields.integer(report, "globalMaxConcurrentWorkflowInvocations", 0..=COUNT_MAX);
    let all_activities =
        fields.integer(report, "globalMaxConcurrentActivityInvocations", 0..=COUNT_MAX);
    set(&mut workflow.all_turns_max, all_turns);
    set(&mut workflow.all_activities_max, all_activities);
    fields.string(report, "stateStore");
    note_no_effect(report, fields, "stateStore", "workflows in other stores");
    for (key, named) in [
        ("workflowConcurrencyLimits", &mut workflow.named_turns_max),
        ("activityConcurrencyLimits", &mut workflow.named_activities_max),
    ] {
        let Some(limits) = fields.objects(report, key) else { continue };
        named.clear();
        for mut limit in limits {
            let name = limit.required(report, "name");
            let max = limit.integer(report, "maxConcurrent", 0..=COUNT_MAX);
            limit.finish(report);
            named.extend(max.map(|max| (name, max)));
        }
    }

    if let Some(timeouts) = fields.objects(report, "activityTimeouts") {
        workflow.activity_timeouts.clear();
        for mut entry in timeouts {
            let name = entry.required(report, "name");
            let timeout = entry.duration(report, "timeout", None);
            entry.finish(report);
            workflow.activity_timeouts.extend(timeout.map(|timeout| (name, timeout)));
        }
    }
    section(report, fields, "stateRetentionPolicy", |report, fields| {
        let any = fields.duration(report, "anyTerminal", None);
        for (name, kept) in [
            ("completed", &mut workflow.completed_kept),
            ("failed", &mut workflow.failed_kept),
            ("terminated", &mut workflow.terminated_kept),
        ] {
            set(kept, fields.duration(report, name, None).or(any));
        }
    });
}
