//! What a `Configuration` loses when a later document replaces one of its lists.
//!
//! Lists are replaced as a whole, as in Dapr. People expect two documents to add up, so every entry that gets lost is reported.
//! That is a warning, because an override may be intended. Only a limit on secrets that cannot have been lifted on purpose is refused.

use super::{Action, ApiProtocol, AppPolicy, Configuration, Handler, SecretScope};
use crate::{
    codes,
    issue::{Issue, Origin, Severity},
};

/// Where the later document is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Later {
    /// In the file of the earlier one. A restriction that its own file always takes back is a mistake.
    InSameFile,
    /// In another file, which may be meant to lift a restriction, as for development.
    InOtherFile,
}

/// An entry that the later list lacks.
struct Loss {
    /// The path of the list below `spec`.
    list: &'static str,
    entry: String,
    severity: Severity,
}

/// One issue at `origin` for each entry of `earlier` that `merged` has lost.
pub(crate) fn losses(
    earlier: &Configuration,
    merged: &Configuration,
    later: Later,
    origin: &Origin,
) -> Vec<Issue> {
    let mut losses = Losses::default();
    losses.of_secrets(earlier, merged, later);
    losses.of_api(earlier, merged);
    losses.of_callers(earlier, merged);
    losses.of_pipelines(earlier, merged);
    losses.of_components(earlier, merged);
    losses.of_idempotency(earlier, merged);
    losses.of_settings(earlier, merged);

    let issue = |Loss { list, entry, severity }| {
        let message =
            format!("spec.{list} replaces the list of an earlier Configuration, and drops {entry}");
        Issue::new(severity, codes::REPLACED, origin.clone(), message)
    };
    losses.0.into_iter().map(issue).collect()
}

#[derive(Default)]
struct Losses(Vec<Loss>);

impl Losses {
    fn add(&mut self, list: &'static str, entry: String) {
        // An entry of `api.denied` without a protocol is two rules.
        if self.0.last().is_none_or(|last| last.list != list || last.entry != entry) {
            self.0.push(Loss { list, entry, severity: Severity::Warning });
        }
    }

    fn of_secrets(&mut self, earlier: &Configuration, merged: &Configuration, later: Later) {
        let scopes = merged.secret_scopes.as_deref().unwrap_or_default();
        for old in earlier.secret_scopes.iter().flatten() {
            let new = scopes.iter().find(|new| new.store_name == old.store_name);
            let opens_denied = old
                .denied
                .iter()
                .any(|name| merged.secret_allowed(&old.store_name, name) && !old.allows(name));
            let opens_unlisted = !allows_unlisted(old) && new.is_none_or(allows_unlisted);
            if opens_denied || opens_unlisted {
                // Lifting a limit on purpose takes an entry for its store, or an empty list.
                let is_forgotten = new.is_none() && !scopes.is_empty();
                let is_mistake = is_forgotten || later == Later::InSameFile;
                self.0.push(Loss {
                    list: "secrets.scopes",
                    entry: format!("the limit on the store {}", old.store_name),
                    severity: if is_mistake { Severity::Error } else { Severity::Warning },
                });
            }
        }
    }

    fn of_api(&mut self, earlier: &Configuration, merged: &Configuration) {
        for rule in earlier.api.denied.iter().flatten() {
            if merged.api.permits(&rule.name, &rule.version, rule.protocol) {
                self.add("api.denied", format!("{} {}", rule.name, rule.version));
            }
        }
        for (protocol, name) in [(ApiProtocol::Http, "HTTP"), (ApiProtocol::Grpc, "gRPC")] {
            let is_limited = |configuration: &Configuration| {
                configuration.api.allowed.iter().flatten().any(|rule| rule.protocol == protocol)
            };
            if is_limited(earlier) && !is_limited(merged) {
                self.add("api.allowed", format!("the limit on {name}"));
            }
        }
    }

    fn of_callers(&mut self, earlier: &Configuration, merged: &Configuration) {
        let policies = merged.access_control.policies.as_deref().unwrap_or_default();
        for old in earlier.access_control.policies.iter().flatten() {
            let denials: Vec<_> = old
                .operations
                .iter()
                .filter(|operation| operation.action == Action::Deny)
                .collect();
            let entry = match policies.iter().find(|new| is_same_caller(old, new)) {
                Some(new) if denials.iter().all(|denial| new.operations.contains(denial)) => {
                    continue;
                }
                Some(_) => "a denied operation",
                None => "the policy",
            };
            self.add("accessControl.policies", format!("{entry} of the caller {}", old.app_id));
        }
    }

    fn of_pipelines(&mut self, earlier: &Configuration, merged: &Configuration) {
        let names = |handlers: &Option<Vec<Handler>>| -> Vec<String> {
            handlers.iter().flatten().map(|handler| handler.name.clone()).collect()
        };
        for (list, old, new) in [
            ("httpPipeline.handlers", &earlier.http_pipeline, &merged.http_pipeline),
            ("appHttpPipeline.handlers", &earlier.app_http_pipeline, &merged.app_http_pipeline),
        ] {
            self.of_names(list, &names(old), &names(new));
        }
    }

    fn of_components(&mut self, earlier: &Configuration, merged: &Configuration) {
        for entry in earlier.components_deny.iter().flatten() {
            let (type_name, version) = entry.split_once('/').unwrap_or((entry, ""));
            if merged.component_allowed(type_name, version) {
                self.add("components.deny", entry.clone());
            }
        }
    }

    fn of_idempotency(&mut self, earlier: &Configuration, merged: &Configuration) {
        // `enabled: false` says what it does.
        let (Some(old), Some(new)) = (&earlier.idempotency, &merged.idempotency) else { return };
        // No paths stand for all.
        let has_fewer =
            old.paths.is_empty() || old.paths.iter().any(|path| !new.paths.contains(path));
        if has_fewer && !new.paths.is_empty() {
            self.add("idempotency.paths", "some of the protected paths".to_owned());
        }
        self.of_names("idempotency.scopeHeaders", &old.scope_headers, &new.scope_headers);
    }

    fn of_settings(&mut self, earlier: &Configuration, merged: &Configuration) {
        let lists = |configuration: &Configuration| -> [(&'static str, Vec<String>); 4] {
            let features = configuration.features.iter().flatten();
            let workflow = &configuration.workflow;
            [
                ("features", features.map(|feature| feature.name.clone()).collect()),
                (
                    "workflow.workflowConcurrencyLimits",
                    workflow.named_turns_max.keys().cloned().collect(),
                ),
                (
                    "workflow.activityConcurrencyLimits",
                    workflow.named_activities_max.keys().cloned().collect(),
                ),
                ("workflow.activityTimeouts", workflow.activity_timeouts.keys().cloned().collect()),
            ]
        };
        for ((list, old), (_, new)) in lists(earlier).into_iter().zip(lists(merged)) {
            self.of_names(list, &old, &new);
        }
    }

    fn of_names(&mut self, list: &'static str, old: &[String], new: &[String]) {
        for name in old.iter().filter(|name| !new.contains(name)) {
            self.add(list, name.clone());
        }
    }
}

/// Whether a secret that the scope does not name may be read.
fn allows_unlisted(scope: &SecretScope) -> bool {
    scope.allowed.is_empty() && scope.default_access == Action::Allow
}

fn is_same_caller(one: &AppPolicy, other: &AppPolicy) -> bool {
    one.app_id == other.app_id
        && one.namespace == other.namespace
        && one.trust_domain == other.trust_domain
}

#[cfg(test)]
mod tests {
    use crate::{Configuration, Issue, Severity};
    use std::path::Path;

    fn document(spec: &str) -> String {
        format!("---\napiVersion: dapr.io/v1alpha1\nkind: Configuration\nspec: {{{spec}}}\n")
    }

    fn read(files: &[String]) -> (Configuration, Vec<Issue>) {
        let mut configuration = Configuration::default();
        let issues = files
            .iter()
            .flat_map(|text| {
                configuration.read_file(Path::new("c.yaml"), text.as_bytes(), &|_| None)
            })
            .collect();
        (configuration, issues)
    }

    fn scope(store: &str, rule: &str) -> String {
        format!("secrets: {{scopes: [{{storeName: {store}, {rule}}}]}}")
    }

    fn caller(app_id: &str, rule: &str) -> String {
        format!(
            "accessControl: {{policies: [{{appId: {app_id}, namespace: default, trustDomain: public, {rule}}}]}}"
        )
    }

    #[test]
    fn a_dropped_protection_is_reported_and_one_of_secrets_is_refused_within_a_file() {
        let api = |list: &str, rule: &str| format!("api: {{{list}: [{{version: v1, {rule}}}]}}");
        let pipeline = |list: &str, name: &str| {
            format!("{list}: {{handlers: [{{name: {name}, type: middleware.http.bearer}}]}}")
        };
        let operation = |path: &str| format!("operations: [{{name: {path}, action: deny}}]");
        for (first, second, lost) in [
            (
                scope("vault", "deniedSecrets: [a]"),
                scope("vault", "deniedSecrets: [b]"),
                "store vault",
            ),
            (scope("vault", "allowedSecrets: [a]"), "secrets: {scopes: []}".into(), "store vault"),
            (api("denied", "name: shutdown"), api("denied", "name: state"), "shutdown v1"),
            (api("allowed", "name: state"), api("allowed", "name: state, protocol: http"), "gRPC"),
            (
                caller("web", "defaultAction: deny"),
                caller("cart", "defaultAction: deny"),
                "caller web",
            ),
            (caller("web", &operation("/a")), caller("web", &operation("/b")), "caller web"),
            (pipeline("httpPipeline", "login"), pipeline("httpPipeline", "other"), "login"),
            (pipeline("appHttpPipeline", "login"), pipeline("appHttpPipeline", "other"), "login"),
            (
                "components: {deny: [state.a]}".into(),
                "components: {deny: [state.a/v2]}".into(),
                "state.a",
            ),
            ("idempotency: {required: true}".into(), "idempotency: {paths: [/b]}".into(), "paths"),
            ("idempotency: {paths: [/a]}".into(), "idempotency: {paths: [/b]}".into(), "paths"),
            (
                "idempotency: {scopeHeaders: [x-a]}".into(),
                "idempotency: {scopeHeaders: [x-b]}".into(),
                "x-a",
            ),
        ] {
            let within_a_file =
                if lost == "store vault" { Severity::Error } else { Severity::Warning };
            let [first, second] = [first, second].map(|spec| document(&spec));
            for (files, severity) in [
                (vec![format!("{first}{second}")], within_a_file),
                (vec![first.clone(), second.clone()], Severity::Warning),
            ] {
                let (_, issues) = read(&files);
                let [issue] = &issues[..] else { panic!("{files:?}: {issues:?}") };
                assert_eq!(issue.severity, severity, "{issue}");
                assert!(issue.message.ends_with(lost), "{issue}");
            }
            assert_eq!(read(&[first.repeat(2) + &document("")]).1, []);
        }
    }

    #[test]
    fn the_scope_of_a_store_is_never_dropped_by_a_list_about_another_store() {
        let files = ["vault", "other"].map(|store| document(&scope(store, "defaultAccess: deny")));
        let (configuration, issues) = read(&files);
        assert!(matches!(&issues[..], [only] if only.severity == Severity::Error), "{issues:?}");
        assert!(!configuration.secret_allowed("vault", "root"));
    }

    #[test]
    fn a_dropped_setting_is_a_warning() {
        let feature = |name| document(&format!("features: [{{name: {name}, enabled: true}}]"));
        let (_, issues) = read(&[feature("HotReload") + &feature("Other")]);
        assert!(matches!(&issues[..], [only] if only.severity == Severity::Warning), "{issues:?}");
    }
}
