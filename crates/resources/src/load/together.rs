//! Validation across resources, such as for duplicates and undefined policies.

use crate::{
    codes,
    issue::{Issue, Severity},
    resiliency::{BUILT_IN_POLICIES, PolicyKind, PolicyNames, Resiliency},
    resource::{Body, Resource},
    spellings::nearest,
    subscription::consumer_id,
    topic_filter::TopicFilter,
    topic_pattern::is_topic_pattern,
};
use std::collections::{BTreeMap, BTreeSet};

/// Checks resources against each other: two components of one name (the later is removed), a second actor state store,
/// targets that name undefined policies, policies that replace others, a second subscription to a topic. It also links
/// sagas that run others.
#[must_use]
pub fn check_together(resources: &mut Vec<Resource>) -> Vec<Issue> {
    let mut issues = Vec::new();
    remove_duplicates(resources, &mut issues);
    check_actor_stores(resources, &mut issues);
    check_policies(resources, &mut issues);
    super::resiliencies::check(resources, &mut issues);
    check_subscriptions(resources, &mut issues);
    check_patterns(resources, &mut issues);
    super::link::link(resources, &mut issues);
    issues
}

/// An app has one subscription to a topic for each `consumerID`; of several the first is used.
fn check_subscriptions(resources: &[Resource], issues: &mut Vec<Issue>) {
    let mut seen: BTreeMap<(&str, &str, Option<&str>), ByScope<'_>> = BTreeMap::new();
    for resource in resources {
        let Body::Subscription(subscription) = &resource.body else { continue };
        let pubsub = &*subscription.pubsub_name;
        let topic = &*subscription.topic;
        let group = consumer_id(&subscription.metadata).unwrap_or_default();
        let earlier = seen.entry((pubsub, topic, group)).or_default();
        let name = &resource.head().name;
        if let Some(first) = earlier.add(resource) {
            let other = &first.head().name;
            let position = &first.origin;
            let message = format!(
                "the subscription {name} is not used: {other}, at {position}, has the topic {topic} of {pubsub}"
            );
            let origin = resource.origin.clone();
            let issue = Issue::new(Severity::Warning, codes::DUPLICATE_NAME, origin, message);
            issues.push(
                issue.remedy("Give each its own consumerID in spec.metadata, or put the routes of both into one, with rules (dapr.io/v2alpha1)."),
            );
        }
    }
}

/// The types of brokers that can list their topics.
const WITH_PATTERNS: [&str; 4] =
    ["pubsub.outrigger", "pubsub.in-memory", "pubsub.kafka", "pubsub.jetstream"];
/// The types of brokers that match patterns themselves.
const WITH_FILTERS: [&str; 2] = ["pubsub.mqtt3", "pubsub.mqtt"];

/// Warns of patterns on brokers that cannot serve them. The app's other subscriptions work, so it is no error.
fn check_patterns(resources: &[Resource], issues: &mut Vec<Issue>) {
    for resource in resources {
        let Body::Subscription(subscription) = &resource.body else { continue };
        let topic = &subscription.topic;
        if !is_topic_pattern(topic) {
            continue;
        }

        let broker = resources.iter().find_map(|other| match &other.body {
            Body::Component(component) if component.head.name == subscription.pubsub_name => {
                Some(&component.type_name)
            }
            _ => None,
        });
        let Some(type_name) = broker.map(String::as_str) else { continue };
        let warning = |message: String| {
            Issue::new(Severity::Warning, codes::BAD_VALUE, resource.origin.clone(), message)
        };
        if WITH_FILTERS.contains(&type_name) {
            if let Err(error) = TopicFilter::parse(topic) {
                let issue = warning(format!("{topic} {error}"));
                issues.push(issue.remedy("Correct the pattern. Until then it gets no events."));
            }
        } else if !WITH_PATTERNS.contains(&type_name) {
            let issue = warning(format!(
                "{topic} is a pattern, which {type_name} does not support: the subscription gets no events"
            ));
            issues.push(issue.remedy(if type_name == "pubsub.rabbitmq" {
                "Subscribe to each topic by its name. Or use one topic with exchangeKind: topic, and put the pattern into the subscription's routingKey."
            } else {
                "Subscribe to each topic by its name."
            }));
        }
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

    let mut stores = ByScope::default();
    for store in resources.iter().filter(is_store) {
        let Some(earlier) = stores.add(store) else { continue };
        let name = &store.head().name;
        let first = &earlier.head().name;
        let message = format!(
            "{name} is a second actor state store beside {first}, defined at {}",
            earlier.origin
        );
        let code = codes::ACTOR_STORES;
        let origin = store.origin.clone();
        issues.push(Issue::new(Severity::Warning, code, origin, message));
    }
}

/// Resources of which an app should get only one.
#[derive(Default)]
struct ByScope<'a> {
    first: Option<&'a Resource>,
    for_all_apps: Option<&'a Resource>,
    by_app: BTreeMap<&'a str, &'a Resource>,
}

impl<'a> ByScope<'a> {
    /// Adds `resource`, and returns an earlier one that reaches one of its apps.
    fn add(&mut self, resource: &'a Resource) -> Option<&'a Resource> {
        let scopes = &resource.head().scopes;
        let earlier = if scopes.is_empty() {
            self.for_all_apps.get_or_insert(resource);
            self.first
        } else {
            scopes
                .iter()
                .find_map(|app| self.by_app.get(app.as_str()).copied())
                .or(self.for_all_apps)
        };
        self.first.get_or_insert(resource);
        for app in scopes {
            self.by_app.entry(app).or_insert(resource);
        }
        earlier
    }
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
    for (target, names, severity) in resiliencies().flat_map(targets) {
        let Some(origin) = &names.origin else { continue };
        for (kind, name) in &names.names {
            let defined_names = defined.get(kind).into_iter().flatten().copied();
            if defined.get(kind).is_some_and(|defined_names| defined_names.contains(name.as_str()))
            {
                continue;
            }
            let kind_name = kind.display_name();
            let message =
                format!("{target} refers to the {kind_name} {name}, which is not defined");
            let code = codes::UNDEFINED_POLICY;
            let origin = origin.clone();
            let issue = Issue::new(severity, code, origin, message);
            issues.push(issue.did_you_mean(nearest(name, defined_names)));
        }
    }
}

/// Each target with its policies, and how grave it is if one of those is not defined. An app's inbound limits protect it.
fn targets(resiliency: &Resiliency) -> Vec<(String, &PolicyNames, Severity)> {
    let targets = &resiliency.targets;
    let mut all = Vec::new();
    for (id, app) in &targets.apps {
        all.push((format!("the app {id}"), &app.policies, Severity::Warning));
        all.extend(
            app.inbound.iter().map(|names| (format!("the app {id}"), names, Severity::Error)),
        );
    }

    for (kind, actor) in &targets.actors {
        all.push((format!("the actor {kind}"), &actor.policies, Severity::Warning));
    }
    for (name, component) in &targets.components {
        for names in [&component.outbound, &component.inbound] {
            all.push((format!("the component {name}"), names, Severity::Warning));
        }
    }
    all
}
