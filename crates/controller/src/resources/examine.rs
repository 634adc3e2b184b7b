//! Gives an object to the loader of resource files, so that the two cannot differ.

use crate::api;
use outrigger_kubernetes::{
    feed::{CONFIGURATIONS, Content, SECRET_STORE, Version},
    names::is_name,
};
use outrigger_resources::{
    Body, Component, Issue, Resource, Severity, resolve, resolve_headers, resolve_tls,
    system::{AppGroup, ComponentSource, System},
};
use serde_json::Value;
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

/// How many Secrets one resource may refer to.
const SECRETS_MAX: usize = 32;
/// How many errors of a resource are shown, and how many warnings.
const MESSAGES_MAX: usize = 10;
/// The longest name of a resource that fits into the name of a file.
const FILE_STEM_BYTES_MAX: usize = 200;

/// What only the runtime knows about a component.
#[derive(Clone, Copy, Debug)]
pub struct Check {
    /// Why its type is not served, unless a pluggable component offers it.
    pub unsupported_type: fn(&Component) -> Option<String>,
    /// What is wrong with the settings that are written in it.
    pub written_settings: fn(&Component) -> Vec<Issue>,
}

/// A document with the loader's verdict.
#[derive(Default)]
pub(super) struct ExaminedDocument {
    pub(super) text: String,
    /// Where a sidecar puts it.
    file: String,
    uid: String,
    pub(super) generation: i64,
    /// Empty for all apps, and if they cannot be read.
    pub(super) scopes: Vec<String>,
    /// The keys that it refers to, by Secret.
    pub(super) secrets: BTreeMap<String, BTreeSet<String>>,
    /// The broker or secret store that it names.
    pub(super) needed_component: Option<String>,
    pub(super) is_optional: bool,
    /// A sentence that names its type, if that is not served.
    pub(super) unsupported: Option<String>,
    pub(super) errors: Vec<String>,
    pub(super) warnings: Vec<String>,
}

impl ExaminedDocument {
    /// `document` without a verdict, for those that the controller makes itself.
    pub(super) fn trusted(document: &Value) -> Self {
        let uid = document["metadata"]["uid"].as_str().unwrap_or_default();
        let name = api::name(document);
        let file = match document["kind"].as_str().unwrap_or_default() {
            "Configuration" => format!("{CONFIGURATIONS}/{name}"),
            kind if name.len() > FILE_STEM_BYTES_MAX => format!("{kind}_{uid}.yaml"),
            kind => format!("{kind}.{name}.yaml"),
        };
        Self {
            text: text(document),
            file,
            uid: uid.to_owned(),
            generation: document["metadata"]["generation"].as_i64().unwrap_or_default(),
            ..Self::default()
        }
    }

    pub(super) fn new(document: &Value, check: Check) -> Self {
        let mut examined = Self::trusted(document);
        let (resources, mut issues) =
            outrigger_resources::parse(Path::new(&examined.file), examined.text.as_bytes());
        match resources.first() {
            Some(resource) => issues.extend(examined.read(resource, check)),
            None => examined.scopes = legible_scopes(document).unwrap_or_default(),
        }
        issues.extend(ineffective_protections(&resources));

        let messages = |severity| -> Vec<String> {
            let of_severity = issues.iter().filter(|issue| issue.severity == severity);
            of_severity
                .take(MESSAGES_MAX)
                .map(|issue| format!("{} ({}). {}", issue.message, issue.code, issue.remedy))
                .collect()
        };
        examined.errors = messages(Severity::Error);
        examined.warnings = messages(Severity::Warning);
        if examined.secrets.len() > SECRETS_MAX {
            examined.errors.push(format!("it refers to more than {SECRETS_MAX} Secrets"));
        }

        if let Some(name) = examined.secrets.keys().find(|name| !is_name(name)) {
            examined.errors.push(format!("{name:?} cannot be the name of a Secret. For another secret store, set auth.secretStore."));
        }
        examined
    }

    pub(super) fn is_accepted(&self) -> bool {
        self.errors.is_empty()
    }

    /// What a sidecar gets, without the secrets.
    pub(super) fn version(&self) -> Version {
        Version {
            uid: self.uid.clone(),
            generation: self.generation,
            files: [(self.file.clone(), Content(self.text.clone().into_bytes()))].into(),
            secrets: BTreeMap::new(),
        }
    }

    /// Notes what `resource` refers to, and returns the issues that the loader leaves to its users.
    fn read(&mut self, resource: &Resource, check: Check) -> Vec<Issue> {
        self.scopes.clone_from(&resource.head().scopes);
        let references = RefCell::new(Vec::new());
        let note = |store: &str, name: &str, key: &str| {
            references.borrow_mut().push([store, name, key].map(str::to_owned));
            Ok(String::new())
        };
        let mut issues = Vec::new();
        match &resource.body {
            Body::Component(component) => {
                drop(resolve(component, &note, &|_| None));
                self.is_optional = component.ignore_errors == Some(true);
                match (check.unsupported_type)(component) {
                    Some(why) => {
                        self.unsupported = Some(format!(
                            "the type {} is not supported: {why}",
                            component.type_name
                        ))
                    }
                    None => issues = (check.written_settings)(component),
                }
            }
            Body::HttpEndpoint(endpoint) => {
                drop(resolve_headers(endpoint, &note, &|_| None));
                drop(resolve_tls(endpoint, &note, &|_| None));
            }
            Body::Subscription(subscription) => {
                self.needed_component = Some(subscription.pubsub_name.clone())
            }
            Body::Gateway(gateway) => {
                issues = gateway.spec.as_ref().err().cloned().unwrap_or_default()
            }
            _ => {}
        }

        for [store, name, key] in references.into_inner() {
            if store == SECRET_STORE {
                self.secrets.entry(name).or_default().insert(key);
            } else {
                self.needed_component = Some(store);
            }
        }
        issues
    }
}

/// `document` with one value on each line, so that the excerpt in a sidecar's error shows no other value.
pub(super) fn text(document: &Value) -> String {
    format!("{document:#}\n")
}

/// The scopes of a document that the loader has refused, unless they may be the reason.
fn legible_scopes(document: &Value) -> Option<Vec<String>> {
    let scope = |scope: &Value| scope.as_str().filter(|name| is_name(name)).map(str::to_owned);
    api::items(&document["scopes"]).iter().map(scope).collect()
}

/// Such as limits for an app outside the scopes. That app never gets the resource, so its sidecar cannot notice. They are warnings, as
/// another resource may make up for them.
fn ineffective_protections(resources: &[Resource]) -> Vec<Issue> {
    let group = AppGroup { resources, components: ComponentSource::Unknown, ..AppGroup::default() };
    let findings = System { groups: vec![group], ..System::default() }.findings();
    let errors = findings.into_iter().filter(|issue| issue.severity == Severity::Error);
    errors.map(|issue| Issue { severity: Severity::Warning, ..issue }).collect()
}
