//! A right file for each declared setting, and what a file means to the runtime.

use crate::{
    Body, Configuration, Issue, Settings, Severity, check_together,
    protective::{Form, RUN_FILE, declared, items::Item},
    run_file,
    slips::{Sample, pointer_of, slot},
};
use serde_json::{Value, json};
use std::path::Path;

#[derive(Debug, PartialEq)]
pub(super) enum Outcome {
    Refused(Issue),
    /// All that was read, without positions.
    Means(String),
}

/// The `spec` that a kind needs besides its declared settings.
fn skeleton(kind: &str) -> Value {
    let spec = match kind {
        RUN_FILE => {
            return yaml(
                "{version: 1, common: {env: {A: b}}, apps: [{appDirPath: a, command: [a], env: {C: d}}, {appDirPath: b}]}",
            );
        }
        "Component" => "{type: state.redis, metadata: [{name: other, value: a}]}",
        "Configuration" => {
            "{tracing: {samplingRate: 1}, api: {allowed: [{name: state, version: v1}], denied: [{version: v1}]}, \
             httpPipeline: {handlers: [{type: a}]}, appHttpPipeline: {handlers: [{type: a}]}}"
        }
        "Subscription" => "{pubsubname: a, topic: b, route: /c, metadata: {d: e}}",
        "Resiliency" => {
            "{policies: {rateLimits: {hundred: {calls: 100}}, bulkheads: {narrow: {maxConcurrent: 1}}}}"
        }
        "HTTPEndpoint" => "{baseUrl: 'https://a', clientTLS: {rootCA: {value: b}}}",
        "WorkflowAccessPolicy" => "{rules: [{activities: [{name: a}]}]}",
        "Saga" => "{steps: [{name: a, call: {app: b, path: /c}}]}",
        "Workflow" => "{announce: {pubsub: a, topic: b}}",
        "Gateway" => {
            "{listeners: [{name: a, port: 1, protocol: HTTPS, tls: {frontendValidation: {caCertificateRefs: [{name: a}]}}}, \
             {name: b, port: 2, protocol: HTTPS}, {name: c, port: 3, protocol: HTTPS}], tls: {frontend: {\
             default: {validation: {caCertificateRefs: [{name: b}]}}, perPort: [{port: 3, tls: {validation: {caCertificateRefs: [{name: c}]}}}]}}}"
        }
        "HTTPRoute" | "GRPCRoute" => {
            "{parentRefs: [{name: a}], rules: [{matches: [{headers: [{name: a, value: b}]}], filters: [{type: ExtensionRef}], backendRefs: [{name: b}]}]}"
        }
        "TCPRoute" | "TLSRoute" => {
            "{parentRefs: [{name: a}], rules: [{backendRefs: [{name: b, port: 1}]}]}"
        }
        "RoutePolicy" => {
            "{jwt: {issuer: a, audience: b}, rateLimit: {calls: 1, period: 1s}, openapi: {file: c}, externalAuth: {url: d}}"
        }
        "Composition" => "{path: /a, parts: {b: {app: c, get: /d}}}",
        other => panic!("a new kind needs a skeleton: {other}"),
    };

    let api_version = match kind {
        "Gateway" | "HTTPRoute" | "GRPCRoute" | "TCPRoute" | "TLSRoute" => {
            "gateway.networking.k8s.io/v1"
        }
        "Saga" | "Workflow" | "RoutePolicy" | "Composition" => "outrigger.dev/v1",
        _ => "dapr.io/v1alpha1",
    };
    let mut metadata = json!({"name": "a", "labels": {"b": "c"}});
    if matches!(kind, "TCPRoute" | "TLSRoute") {
        metadata["annotations"] = json!({"outrigger.dev/policy": "staff"});
    }
    json!({"apiVersion": api_version, "kind": kind, "metadata": metadata, "spec": yaml(spec)})
}

fn yaml(text: &str) -> Value {
    crate::plain_value(text).unwrap()
}

pub(super) fn samples() -> Vec<Sample> {
    let each = |groups: &'static [declared::Group]| {
        groups.iter().flat_map(|group| {
            group
                .owners
                .iter()
                .flat_map(|owner| group.settings.iter().map(|setting| (*owner, setting)))
        })
    };

    let mut samples = Vec::new();
    for (kind, setting) in each(declared::FIELDS) {
        let mut document = skeleton(kind);
        for field in declared::fields_of(kind).filter(|field| !field.example.is_empty()) {
            // An app's own value must not be hidden by the same in `common`.
            if kind != RUN_FILE || field.path == setting.path {
                *slot(&mut document, &pointer_of(field)) = yaml(field.example);
            }
        }

        samples.push(Sample {
            owner: kind.to_owned(),
            setting,
            document,
            pointer: pointer_of(setting),
            is_entry: false,
        });
    }

    for (types, setting) in each(declared::ENTRIES) {
        let owner = types.replace(".*", ".outrigger").replace('*', "bindings");
        let value = if setting.form == Form::One(Item::Secret) {
            json!("00ff")
        } else {
            yaml(setting.example)
        };
        let mut document = skeleton("Component");
        document["spec"]["type"] = json!(owner);
        document["spec"]["metadata"]
            .as_array_mut()
            .unwrap()
            .push(json!({"name": setting.path, "value": value}));
        samples.push(Sample {
            owner,
            setting,
            document,
            pointer: "/spec/metadata/1/value".to_owned(),
            is_entry: true,
        });
    }
    samples
}

impl Sample {
    /// Reads `text` as the runtime reads a file of this sample's kind. No secret and no variable exists.
    pub(super) fn read(&self, text: &str) -> Outcome {
        let file = Path::new("/system/file.yaml");
        let (meaning, issues) = match self.owner.as_str() {
            RUN_FILE => {
                let exists = |path: &Path| {
                    path.to_str()
                        .is_some_and(|path| !path.contains(".dapr") && !path.ends_with("null"))
                };
                let (run_file, issues) = run_file::parse(file, text.as_bytes(), &exists, None);
                (format!("{run_file:?}"), issues)
            }
            "Configuration" => {
                let mut configuration = Configuration::default();
                let issues = configuration.read_file(file, text.as_bytes(), &|_| None);
                (format!("{configuration:?}"), issues)
            }
            _ => self.read_resources(file, text),
        };

        match issues.into_iter().find(|issue| issue.severity == Severity::Error) {
            Some(issue) => Outcome::Refused(issue),
            None => Outcome::Means(without_origins(&meaning)),
        }
    }

    fn read_resources(&self, file: &Path, text: &str) -> (String, Vec<Issue>) {
        let (mut resources, mut issues) = crate::parse(file, text.as_bytes());
        issues.extend(check_together(&mut resources));
        let mut meaning = format!("{resources:?}");
        match resources.first().map(|resource| &resource.body) {
            Some(Body::Gateway(document)) => {
                issues.extend(document.spec.clone().err().unwrap_or_default())
            }
            Some(Body::Component(component)) if self.is_entry => {
                let (values, unresolved) =
                    crate::resolve(component, &|_, _, _| Err("none".to_owned()), &|_| None);
                issues.extend(unresolved);
                let settings = Settings::new(component, &values);
                meaning = match self.setting.form {
                    Form::One(_) => format!("{:?}", settings.text(self.setting.path)),
                    _ => format!("{:?}", settings.topic_scopes()),
                };
            }
            _ => {}
        }
        (meaning, issues)
    }
}

fn without_origins(text: &str) -> String {
    let mut parts = text.split("Origin {");
    let first = parts.next().unwrap_or_default();
    [first].into_iter().chain(parts.map(|part| part.split_once('}').unwrap().1)).collect()
}
