//! Validation across resources, such as for duplicates and undefined policies.

use super::{Body, Resource};
use crate::{
    codes,
    issue::{Issue, Severity},
    resiliency::{BUILT_IN_POLICIES, PolicyKind, PolicyNames, Resiliency},
    spellings::nearest,
};
use std::collections::{BTreeMap, BTreeSet};

/// Checks resources against each other: two components of one name (the later is removed), a second actor state store,
/// targets that name undefined policies, a second subscription to a topic. It also links sagas that run others.
#[must_use]
pub fn check_together(resources: &mut Vec<Resource>) -> Vec<Issue> {
    let mut issues = Vec::new();
    remove_duplicates(resources, &mut issues);
    check_actor_stores(resources, &mut issues);
    check_policies(resources, &mut issues);
    check_subscriptions(resources, &mut issues);
    crate::saga::link(resources, &mut issues);
    issues
}

/// An app has one subscription to a topic; of several the first is used.
fn check_subscriptions(resources: &[Resource], issues: &mut Vec<Issue>) {
    let mut seen: BTreeMap<(&str, &str), Vec<&Resource>> = BTreeMap::new();
    for resource in resources {
        let Body::Subscription(subscription) = &resource.body else { continue };
        let (pubsub, topic) = (&*subscription.pubsub_name, &*subscription.topic);
        let earlier = seen.entry((pubsub, topic)).or_default();
        let (name, scopes) = (&resource.head().name, &resource.head().scopes);
        if let Some(first) = earlier.iter().find(|other| overlap(&other.head().scopes, scopes)) {
            let (other, position) = (&first.head().name, &first.origin);
            let message = format!(
                "the subscription {name} is not used: {other}, at {position}, has the topic {topic} of {pubsub}"
            );
            let origin = resource.origin.clone();
            let issue = Issue::new(Severity::Warning, codes::DUPLICATE_NAME, origin, message);
            issues.push(
                issue.remedy("Put the routes of both into one, with rules (dapr.io/v2alpha1)."),
            );
        }
        earlier.push(resource);
    }
}

fn remove_duplicates(resources: &mut Vec<Resource>, issues: &mut Vec<Issue>) {
    let mut seen = BTreeMap::new();
    resources.retain(|resource| {
        let (code, kind) = match &resource.body {
            Body::Component(_) => (codes::DUPLICATE_COMPONENT, "component"),
            Body::HttpEndpoint(_) => (codes::DUPLICATE_NAME, "HTTP endpoint"),
            _ => return true,
        };
        let head = resource.head();
        let key = (kind, head.name.clone(), head.namespace.clone());
        let Some(first) = seen.get(&key) else {
            seen.insert(key, resource.origin.clone());
            return true;
        };
        let message = format!("the {kind} {} is defined at {first} already", head.name);
        issues.push(Issue::error(code, resource.origin.clone(), message));
        false
    });
}

fn check_actor_stores(resources: &[Resource], issues: &mut Vec<Issue>) {
    let is_store = |resource: &&Resource| match &resource.body {
        Body::Component(component) => {
            let literal = component.literal("actorStateStore").unwrap_or_default();
            literal.eq_ignore_ascii_case("true") && component.type_name.starts_with("state.")
        }
        _ => false,
    };
    let stores: Vec<&Resource> = resources.iter().filter(is_store).collect();
    for (i, store) in stores.iter().enumerate() {
        let overlaps = |other: &&&Resource| overlap(&other.head().scopes, &store.head().scopes);
        let Some(earlier) = stores[..i].iter().find(overlaps) else { continue };
        let (name, first) = (&store.head().name, &earlier.head().name);
        let message = format!(
            "{name} is a second actor state store beside {first}, defined at {}",
            earlier.origin
        );
        let (code, origin) = (codes::ACTOR_STORES, store.origin.clone());
        issues.push(Issue::new(Severity::Warning, code, origin, message));
    }
}

/// Whether some app is in both scopes.
pub(crate) fn overlap(a: &[String], b: &[String]) -> bool {
    a.is_empty() || b.is_empty() || a.iter().any(|app| b.contains(app))
}

fn check_policies(resources: &[Resource], issues: &mut Vec<Issue>) {
    let resiliencies = || {
        resources.iter().filter_map(|resource| match &resource.body {
            Body::Resiliency(resiliency) => Some(&**resiliency),
            _ => None,
        })
    };
    let mut defined: BTreeMap<PolicyKind, BTreeSet<&str>> = BTreeMap::new();
    for (kind, name) in resiliencies().flat_map(|resiliency| resiliency.policies.keys()) {
        defined.entry(*kind).or_default().insert(name);
    }
    defined.entry(PolicyKind::Retry).or_default().extend(BUILT_IN_POLICIES);
    for (target, names) in resiliencies().flat_map(targets) {
        let Some(origin) = &names.origin else { continue };
        for (kind, name) in &names.names {
            let known = defined.get(kind).into_iter().flatten().copied();
            if known.clone().any(|known| known == name) {
                continue;
            }
            let kind_name = kind.display_name();
            let message =
                format!("{target} refers to the {kind_name} {name}, which is not defined");
            let (code, origin) = (codes::UNDEFINED_POLICY, origin.clone());
            let issue = Issue::new(Severity::Warning, code, origin, message);
            issues.push(issue.did_you_mean(nearest(name, known)));
        }
    }
}

fn targets(resiliency: &Resiliency) -> impl Iterator<Item = (String, &PolicyNames)> {
    let targets = &resiliency.targets;
    let apps = targets.apps.iter().flat_map(|(id, app)| {
        let inbound = app.inbound.iter().map(move |names| (format!("the app {id}"), names));
        std::iter::once((format!("the app {id}"), &app.policies)).chain(inbound)
    });
    let actors =
        targets.actors.iter().map(|(kind, actor)| (format!("the actor {kind}"), &actor.policies));
    let components = targets.components.iter().flat_map(|(name, component)| {
        let called = format!("the component {name}");
        [(called.clone(), &component.outbound), (called, &component.inbound)]
    });
    apps.chain(actors).chain(components)
}
