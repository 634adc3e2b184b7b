//! What building the components would find in their settings, as far as that shows without their servers.

use super::{Files, Group, VARIABLE_NOT_SET};
use crate::{
    blocks::BLOCKS,
    components::{backend, pipelines},
};
use outrigger_command::Environment;
use outrigger_connectors::{
    metadata::{self, ServedBy},
    pluggable::companion,
};
use outrigger_kubernetes::feed::SECRET_STORE;
use outrigger_resources::{
    Body, Component, Issue, Settings, Severity, ValueSource, resolve, resolve_headers, resolve_tls,
    spellings::nearest, system::is_unresolved, type_catalog::Block,
};
use outrigger_secrets::api::factory::ENV_SECRETS;
use outrigger_server::middleware::{self, MiddlewareContext, Spec};
use outrigger_settings::app::AppSettings;
use std::collections::BTreeMap;

/// Stands for a value that only a server, or the environment of the real start, can give.
const NOT_KNOWN: &str = "(not known)";

pub(super) fn findings<'a>(
    group: &Group<'a>,
    files: &Files<'a>,
    environment: &Environment,
    context: &MiddlewareContext,
) -> Vec<Issue> {
    let mut issues = Vec::new();
    let all = group.loaded.resources.iter().filter_map(|resource| {
        if let Body::Component(resource) = &resource.body { Some(&**resource) } else { None }
    });
    let stores =
        all.filter(|component| Block::of(&component.type_name) == Some(Block::SecretStores));
    let secrets =
        Secrets { group, stores: stores.map(|store| (store.head.name.as_str(), store)).collect() };
    for resource in &group.loaded.resources {
        let Some(app) = group.user_of(resource) else { continue };
        let secret = |store: &str, name: &str, key: &str| {
            // The controller sends no resource without the values of these.
            if files.are_fed && store == SECRET_STORE {
                return Ok(NOT_KNOWN.to_owned());
            }
            secrets.get(app, store, name, key).map_err(|why| why.to_string())
        };

        let env = |name: &str| {
            app.environment.get(name).or_else(|| environment.get(name)).map(str::to_owned)
        };
        match &resource.body {
            Body::Component(component) => {
                let (values, mut found) = resolve(component, &secret, &env);
                secrets.blame_environment(component.secret_store.as_deref(), &mut found);
                found.extend(setting_findings(component, values));
                found.extend(
                    group
                        .local_secrets
                        .get(&component.head.name)
                        .and_then(|file| file.as_ref().err())
                        .cloned(),
                );
                for mut issue in found {
                    // A pipeline seldom has the variables of production.
                    if component.ignore_errors == Some(true) || issue.code == VARIABLE_NOT_SET {
                        issue.severity = issue.severity.min(Severity::Warning);
                    }
                    issues.push(issue);
                }
            }
            Body::HttpEndpoint(endpoint) => {
                let mut found = resolve_headers(endpoint, &secret, &env).1;
                found.extend(resolve_tls(endpoint, &secret, &env).1);
                secrets.blame_environment(endpoint.secret_store.as_deref(), &mut found);
                issues.extend(found);
            }
            _ => {}
        }
    }

    for app in &group.apps {
        issues.extend(pipeline_findings(group, files, app, context));
    }
    issues
}

/// The secret stores of a group.
struct Secrets<'a> {
    group: &'a Group<'a>,
    stores: BTreeMap<&'a str, &'a Component>,
}

/// Why a reference leads to no secret.
#[derive(Debug, thiserror::Error)]
enum NoSecret {
    #[error("there is no {what} {name:?}{}", near.as_ref().map(|near| format!(" (did you mean {near}?)")).unwrap_or_default())]
    Unknown { what: &'static str, name: String, near: Option<String> },
    #[error("the app {app_id} is not in the scopes of that store")]
    OutOfScope { app_id: String },
}

impl Secrets<'_> {
    /// If `store` is the environment, the secrets that it lacks are variables that are not set.
    fn blame_environment(&self, store: Option<&str>, issues: &mut [Issue]) {
        if store
            .and_then(|name| self.stores.get(name))
            .is_some_and(|store| store.type_name == ENV_SECRETS)
        {
            issues
                .iter_mut()
                .filter(|issue| is_unresolved(issue))
                .for_each(|issue| issue.code = VARIABLE_NOT_SET);
        }
    }

    /// A field of a secret.
    fn get(
        &self,
        app: &AppSettings,
        store: &str,
        name: &str,
        key: &str,
    ) -> Result<String, NoSecret> {
        let missing = |what, name: &str, known: Vec<&str>| NoSecret::Unknown {
            what,
            name: name.to_owned(),
            near: nearest(name, known).map(str::to_owned),
        };
        let component = self
            .stores
            .get(store)
            .ok_or_else(|| missing("secret store", store, self.stores.keys().copied().collect()))?;
        if !app.id.is_empty() && !component.head.applies_to(&app.id, None) {
            return Err(NoSecret::OutOfScope { app_id: app.id.clone() });
        }
        let Some(Ok(file)) = self.group.local_secrets.get(store) else {
            return Ok(NOT_KNOWN.to_owned());
        };
        let secret = file
            .get(name)
            .ok_or_else(|| missing("secret", name, file.keys().map(String::as_str).collect()))?;
        secret
            .get(key)
            .cloned()
            .ok_or_else(|| missing("key", key, secret.keys().map(String::as_str).collect()))
    }
}

/// What is wrong with the settings of `component`, whatever its secrets and variables turn out to be.
#[must_use]
pub fn written_settings(component: &Component) -> Vec<Issue> {
    let (values, _) =
        resolve(component, &|_, _, _| Ok(NOT_KNOWN.to_owned()), &|_| Some(NOT_KNOWN.to_owned()));
    let mut issues = setting_findings(component, values);
    if component.ignore_errors == Some(true) {
        issues.iter_mut().for_each(|issue| issue.severity = issue.severity.min(Severity::Warning));
    }
    issues
}

fn setting_findings(component: &Component, mut values: BTreeMap<String, String>) -> Vec<Issue> {
    let settings = Settings::new(component, &values);
    let kind = &component.type_name;
    let is_external = (outrigger_connectors::has_connector(kind) || companion::has_type(kind))
        && settings.switch("embedded") != Ok(Some(true));
    let served = if is_external { ServedBy::Connector } else { ServedBy::Embedded };
    let mut issues =
        metadata::keys(&component.type_name, &component.version, served).check(&settings);
    values.retain(|_, value| value != NOT_KNOWN);

    let settings = Settings::new(component, &values);
    issues.extend(settings.topic_scopes().err());
    if let Some(factory) = BLOCKS.factory(&component.type_name) {
        issues.extend(factory.check(component, &settings, is_external));
    }
    if backend::is_optional(component) {
        issues.iter_mut().for_each(|issue| issue.severity = issue.severity.min(Severity::Warning));
    }
    issues
}

fn pipeline_findings<'a>(
    group: &Group<'a>,
    files: &Files<'a>,
    app: &'a AppSettings,
    context: &MiddlewareContext,
) -> Vec<Issue> {
    let configuration = files.configuration_of(app);
    let mut issues = Vec::new();
    for (place, handlers) in pipelines::of(configuration, app) {
        // Which components an app gets depends on its id.
        if handlers.is_empty() || app.id.is_empty() {
            continue;
        }

        let components = group.loaded.components(&app.id, &app.namespace);
        for handler in handlers {
            let built = pipelines::component_of(handler, place, &components, app, configuration)
                .and_then(|component| {
                    let Some(settings) = literal_settings(component) else { return Ok(()) };
                    let spec = Spec {
                        name: handler.name.clone(),
                        type_name: handler.type_name.clone(),
                        settings,
                    };
                    middleware::pipeline(vec![spec], context)
                        .map(drop)
                        .map_err(|(_, why)| pipelines::refused(handler, place, &why))
                });
            issues.extend(built.err().map(|failure| failure.into_issue(&handler.origin)));
        }
    }
    issues
}

/// The settings of `component`, if all of them are written in its file.
fn literal_settings(component: &Component) -> Option<BTreeMap<String, String>> {
    let literal = component.metadata.iter().map(|entry| match &entry.value {
        ValueSource::Literal(text) => Some((entry.name.clone(), text.clone())),
        ValueSource::Secret { .. } | ValueSource::Env(_) => None,
    });
    literal.collect()
}
