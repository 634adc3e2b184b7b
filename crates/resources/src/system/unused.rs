//! Protections that are valid, and that nothing uses.

use super::{AppGroup, ComponentSource, Extent, System};
use crate::{
    Body, Issue, Origin, Resource, Severity, ValueSource, codes,
    gateway::Spec,
    protective::{Empty, declared},
};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::PathBuf,
};

pub(super) fn findings(system: &System<'_>) -> Vec<Issue> {
    let used = Usage::by(system);
    // An app that is not known may be the one that uses a configuration, and with it the middleware.
    let knows_configurations = system.extent > Extent::Partial && system.other_apps.is_empty();

    // A sidecar without any configuration, beside one that restricts, has most likely lost its --config.
    let is_unconfigured =
        used.configuration_files.is_empty() && system.apps().any(|app| !app.is_gateway);
    let mut issues = other_claim_checks(system);
    for group in &system.groups {
        issues.extend(in_subfolders(group));
        issues.extend(unreached_limits(group));
        for resource in group.resources {
            let name = resource.head().name.as_str();
            let (message, remedy) = match &resource.body {
                Body::Gateway(policy)
                    if policy.kind == "RoutePolicy"
                        && !used.has_policy(name)
                        && group.uses(resource) =>
                {
                    (
                        format!("no route uses the RoutePolicy {name}"),
                        "Name it in an ExtensionRef filter of a route, or remove it.",
                    )
                }
                Body::Gateway(route) if route.is_route() && used.lacks_route(resource) => (
                    format!("the gateway does not read the route {name}"),
                    "A run file has one gateway, which reads the first folder with routes. Put all routes there.",
                ),
                Body::Component(component)
                    if knows_configurations
                        && component.is_guard()
                        && !used.handlers.contains(name) =>
                {
                    (
                        format!("no pipeline uses the middleware {name}"),
                        "Name it in httpPipeline or appHttpPipeline of an app's configuration, or remove it.",
                    )
                }
                Body::Configuration(_)
                    if (knows_configurations || is_unconfigured)
                        && used.lacks_configuration(resource) =>
                {
                    (
                        format!("the configuration {name} restricts access, and is not in force"),
                        "Name its file with --config, or as configFilePath in the run file. If it is for another app, keep it outside the resources.",
                    )
                }
                _ => continue,
            };

            issues.push(
                Issue::new(
                    Severity::Warning,
                    codes::NOT_IN_FORCE,
                    resource.origin.clone(),
                    message,
                )
                .remedy(remedy),
            );
        }
    }
    issues
}

/// The brokers that name another claim check store than an earlier one of their name. They have the same topics, so the payloads
/// of one app would be in the store of the other, or missing for it.
fn other_claim_checks(system: &System<'_>) -> Vec<Issue> {
    let mut first_stores = BTreeMap::new();
    let mut issues = Vec::new();
    for resource in system.resources() {
        let Body::Component(broker) = &resource.body else { continue };
        let Some(ValueSource::Literal(store)) =
            broker.entry("claimCheckStore").map(|entry| &entry.value)
        else {
            continue;
        };

        let name = &broker.head.name;
        let (first, origin) = first_stores.entry(name).or_insert((store, &resource.origin));
        if *first != store {
            let message = format!(
                "{name} has another claimCheckStore than at {origin}, and a broker uses only one"
            );
            let issue = Issue::new(
                Severity::Warning,
                codes::NOT_IN_FORCE,
                resource.origin.clone(),
                message,
            );
            issues.push(
                issue.remedy("Name the same store in both, or give the brokers different names."),
            );
        }
    }
    issues
}

/// The protections in subfolders. One with the name of a document that is read is a variant of that, as for another environment.
fn in_subfolders(group: &AppGroup<'_>) -> Vec<Issue> {
    let is_default = |resource: &&Resource| {
        group.components == ComponentSource::Defaults && matches!(resource.body, Body::Component(_))
    };
    let read: BTreeSet<_> = group
        .resources
        .iter()
        .filter(|resource| !is_default(resource))
        .map(|resource| &resource.head().name)
        .collect();

    let protects = |resource: &&Resource| match &resource.body {
        Body::WorkflowAccessPolicy(_) => true,
        Body::Gateway(document) => {
            document.guarded_rules().next().is_some() || document.tcp_policy().is_some()
        }
        Body::Component(component) => {
            let mut settings = component
                .metadata
                .iter()
                .filter_map(|entry| declared::entry(&component.type_name, &entry.name));
            settings.any(|setting| matches!(setting.empty, Empty::Explicit | Empty::Never))
        }
        _ => false,
    };

    let issue = |resource: &Resource| {
        let message = format!("{} is not in force: subfolders are not read", resource.head().name);
        Issue::new(Severity::Warning, codes::NOT_IN_FORCE, resource.origin.clone(), message)
            .remedy("Move the file up, or name its folder as a further resources path.")
    };
    group
        .unread
        .iter()
        .filter(protects)
        .filter(|resource| !read.contains(&resource.head().name))
        .map(issue)
        .collect()
}

/// The inbound limits of an app that are only in documents which that app does not get. Its own runtime applies them.
fn unreached_limits(group: &AppGroup<'_>) -> Vec<Issue> {
    let mut limited = BTreeSet::new();
    let mut unreached = Vec::new();
    for resource in group.resources {
        let Body::Resiliency(resiliency) = &resource.body else { continue };
        for (id, _) in resiliency.targets.apps.iter().filter(|(_, app)| app.inbound.is_some()) {
            if resource.applies_to(id, None) {
                limited.insert(id);
            } else if group.apps.is_empty() || group.apps.iter().any(|app| app.id == id) {
                unreached.push((id, &resource.origin));
            }
        }
    }

    let issue = |(id, origin): (&String, &Origin)| {
        let message = format!(
            "the inbound limits of {id} are not in force: {id} is not in the scopes of this document"
        );
        Issue::error(codes::NOT_IN_FORCE, origin.clone(), message)
            .remedy(format!("Add {id} to scopes."))
    };
    unreached.into_iter().filter(|(id, _)| !limited.contains(id)).map(issue).collect()
}

#[derive(Default)]
struct Usage<'a> {
    route_policies: BTreeSet<String>,
    /// Whether a route has mistakes, so that its policies are not known.
    has_invalid_route: bool,
    /// The documents in the files of the gateway, if it is known.
    of_gateway: BTreeSet<&'a Origin>,
    handlers: BTreeSet<&'a str>,
    configuration_files: BTreeSet<PathBuf>,
}

impl<'a> Usage<'a> {
    fn by(system: &'a System<'_>) -> Self {
        let mut used = Self::default();
        for resource in system.resources() {
            let Body::Gateway(document) = &resource.body else { continue };
            match &document.spec {
                Ok(Spec::Route(route)) => {
                    used.route_policies.extend(
                        route.rules.iter().flat_map(|rule| document.rule_options(rule).policies),
                    );
                }
                Ok(Spec::TcpRoute(route)) => used.route_policies.extend(route.policy.clone()),
                Ok(_) => {}
                Err(_) => used.has_invalid_route |= document.is_route(),
            }
        }

        for group in
            system.groups.iter().filter(|group| group.apps.iter().any(|app| app.is_gateway))
        {
            used.of_gateway.extend(group.resources.iter().map(|resource| &resource.origin));
        }

        for configuration in system.groups.iter().flat_map(AppGroup::configurations) {
            let handlers = configuration
                .http_pipeline
                .iter()
                .chain(&configuration.app_http_pipeline)
                .flatten();
            used.handlers.extend(handlers.map(|handler| handler.name.as_str()));
            used.configuration_files.extend(configuration.origins.iter().map(file_of));
        }
        used
    }

    fn has_policy(&self, name: &str) -> bool {
        self.has_invalid_route || self.route_policies.contains(name)
    }

    fn lacks_route(&self, route: &Resource) -> bool {
        !self.of_gateway.is_empty() && !self.of_gateway.contains(&route.origin)
    }

    fn lacks_configuration(&self, resource: &Resource) -> bool {
        let restricts = matches!(&resource.body, Body::Configuration(configuration) if configuration.restricts());
        restricts && !self.configuration_files.contains(&file_of(&resource.origin))
    }
}

fn file_of(origin: &Origin) -> PathBuf {
    origin.file.canonicalize().unwrap_or_else(|_| origin.file.to_path_buf())
}
