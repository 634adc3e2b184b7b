//! Looks up each name that the documents of a system mention.

use super::{
    AppGroup, ComponentSource, Extent, System,
    names::{Names, is_plain_typo},
    topic_scopes,
};
use crate::{
    Body, Component, Configuration, Head, Issue, Resource, Severity, TopicScopes, codes,
    mention::{Mention, Noun},
    protective::lists,
    type_catalog::Block,
};
use std::collections::{BTreeMap, BTreeSet};

/// The annotation that lists the names in a document which are not to be looked up.
const DEFINED_ELSEWHERE: &str = "outrigger.dev/defined-elsewhere";
/// The secret store that Dapr has on Kubernetes without a component. Configurations restrict it wherever they run.
const IMPLICIT_SECRET_STORE: &str = "kubernetes";
/// The keys that have several names together, besides the deny lists.
const LIST_KEYS: [&str; 6] = [
    "scopes",
    "targets.apps",
    "publishingScopes",
    "subscriptionScopes",
    "allowedTopics",
    "streams",
];

pub(super) fn findings(system: &System<'_>) -> Vec<Issue> {
    let shared = SharedNames::of(system);
    let mut issues = Vec::new();
    for group in &system.groups {
        let lookup = Lookup::new(system, &shared, group);
        for resource in group
            .resources
            .iter()
            .filter(|resource| !matches!(resource.body, Body::Configuration(_)))
        {
            let is_used = system.extent == Extent::Whole || group.uses(resource);
            // A typo in its scopes or namespace may be the very reason why no app uses a document.
            let relevant = mentions(resource.head())
                .filter(|mention| is_used || matches!(mention.key, "scopes" | "namespace"));
            issues.extend(relevant.filter_map(|mention| lookup.in_resource(resource, mention)));
        }

        for configuration in group.configurations() {
            issues.extend(
                mentions(&configuration.head)
                    .filter_map(|mention| lookup.in_configuration(configuration, mention)),
            );
        }
    }
    issues
}

/// The mentions of a document that can be looked up.
fn mentions(head: &Head) -> impl Iterator<Item = &Mention> {
    let elsewhere = head
        .annotations
        .get(DEFINED_ELSEWHERE)
        .map(|names| lists::pieces(names))
        .unwrap_or_default();
    head.mentions.0.iter().filter(move |Mention { name, .. }| {
        let is_template_or_url = name.contains('{') || name.contains("://");
        !is_template_or_url && !elsewhere.contains(name)
    })
}

/// The names that all apps of a system share.
struct SharedNames<'a> {
    apps: Names<'a>,
    /// The apps and the HTTP endpoints.
    callees: Names<'a>,
    namespaces: Names<'a>,
    trust_domains: Names<'a>,
    topics: Names<'a>,
    /// Nothing defines a topic. One counts as real if a subscription has it, or if it is written more than once.
    confirmed_topics: BTreeSet<&'a str>,
}

impl<'a> SharedNames<'a> {
    fn of(system: &'a System<'_>) -> Self {
        let mut apps: Vec<&str> = system
            .apps()
            .map(|app| app.id)
            .chain(system.other_apps.iter().map(String::as_str))
            .collect();
        apps.retain(|id| !id.is_empty());
        if apps.is_empty() {
            // Of a folder alone, the scopes tell some of the apps.
            let scopes = system.resources().flat_map(|resource| &resource.head().mentions.0);
            apps.extend(
                scopes
                    .filter(|mention| mention.key == "scopes" && !mention.denies)
                    .map(|mention| &*mention.name),
            );
        }

        let mut callees = apps.clone();
        let mut first_uses = BTreeMap::new();
        let mut confirmed_topics = BTreeSet::new();
        for resource in system.resources() {
            if let Body::HttpEndpoint(endpoint) = &resource.body {
                callees.push(&endpoint.head.name);
            }
            for topic in
                resource.head().mentions.0.iter().filter(|mention| mention.noun == Noun::Topic)
            {
                let is_repeated =
                    *first_uses.entry(&*topic.name).or_insert(&topic.origin) != &topic.origin;
                if is_repeated || matches!(resource.body, Body::Subscription(_)) {
                    confirmed_topics.insert(&*topic.name);
                }
            }
        }

        let trust_domains = system
            .apps()
            .filter_map(|app| app.configuration.access_control.trust_domain.as_deref());
        Self {
            apps: apps.into_iter().collect(),
            callees: callees.into_iter().collect(),
            namespaces: system.apps().map(|app| app.namespace).chain(["default"]).collect(),
            trust_domains: trust_domains.chain(["public"]).collect(),
            topics: first_uses.into_keys().collect(),
            confirmed_topics,
        }
    }
}

/// The names as the apps of one group see them.
struct Lookup<'a> {
    system: &'a System<'a>,
    shared: &'a SharedNames<'a>,
    group: &'a AppGroup<'a>,
    /// There can be one of a name in each namespace.
    components: BTreeMap<&'a str, Vec<&'a Component>>,
    /// The names of the components of each block, and under `None` of all.
    by_block: BTreeMap<Option<Block>, Names<'a>>,
    /// The heads of the HTTP endpoints, by name.
    endpoints: BTreeMap<&'a str, Vec<&'a Head>>,
    brokers: BTreeMap<&'a str, TopicScopes>,
    secrets: BTreeMap<&'a str, Names<'a>>,
}

impl<'a> Lookup<'a> {
    fn new(system: &'a System<'a>, shared: &'a SharedNames<'a>, group: &'a AppGroup<'a>) -> Self {
        let mut components = BTreeMap::<_, Vec<_>>::new();
        let mut by_block: BTreeMap<_, Vec<_>> =
            Block::ALL.map(|block| (Some(block), Vec::new())).into();
        let mut brokers = BTreeMap::new();
        for component in group.components() {
            let name = component.head.name.as_str();
            let block = Block::of(&component.type_name);
            components.entry(name).or_default().push(component);
            by_block.entry(block).or_default().push(name);
            if block == Some(Block::Pubsub) {
                brokers.insert(name, topic_scopes(component));
            }
        }

        let mut endpoints = BTreeMap::<_, Vec<_>>::new();
        for resource in group.resources {
            if let Body::HttpEndpoint(endpoint) = &resource.body {
                endpoints.entry(endpoint.head.name.as_str()).or_default().push(&endpoint.head);
            }
        }
        by_block.insert(None, components.keys().copied().collect());

        let by_block = by_block
            .into_iter()
            .map(|(block, names)| (block, names.into_iter().collect()))
            .collect();
        let secrets = group
            .secrets
            .iter()
            .map(|(store, names)| (store.as_str(), names.iter().map(String::as_str).collect()));
        Self {
            system,
            shared,
            group,
            components,
            by_block,
            endpoints,
            brokers,
            secrets: secrets.collect(),
        }
    }

    fn in_resource(&self, resource: &Resource, mention: &Mention) -> Option<Issue> {
        let head = resource.head();
        match mention.noun {
            Noun::Topic => self
                .forbidden_topic(resource, mention)
                .or_else(|| self.lone_topic(resource, mention)),
            // A policy may name components that only some of its apps have.
            Noun::Component(Some(_)) => {
                self.unknown(head, mention).or_else(|| self.out_of_scope(resource, mention))
            }
            Noun::Callee => {
                self.unknown(head, mention).or_else(|| self.closed_endpoint(resource, mention))
            }
            _ => self.unknown(head, mention),
        }
    }

    fn in_configuration(&self, configuration: &Configuration, mention: &Mention) -> Option<Issue> {
        let mut issue = match mention.noun {
            Noun::Api => return self.unserved_version(configuration, mention),
            Noun::Document => return self.left_out(mention),
            Noun::SECRET_STORE if mention.name == IMPLICIT_SECRET_STORE => return None,
            _ => self.unknown(&configuration.head, mention)?,
        };

        match mention.noun {
            Noun::SECRET_STORE if self.leaves_every_store_open(configuration) => {
                issue.severity = Severity::Error
            }
            // A caller without a policy gets the default action, so a wrong name in a list that denies by default opens nothing.
            Noun::App | Noun::Namespace | Noun::TrustDomain
                if configuration.access_control.default_action != Some(crate::Action::Allow) =>
            {
                issue.severity = issue.severity.min(Severity::Warning);
            }
            Noun::Namespace | Noun::TrustDomain => {
                issue.severity = issue.severity.max(Severity::Warning)
            }
            _ => {}
        }
        Some(issue)
    }

    /// The names among which `mention` should be; `None` if they cannot be known.
    fn names_for(&self, mention: &Mention) -> Option<&Names<'a>> {
        match mention.noun {
            Noun::App => Some(&self.shared.apps),
            Noun::Callee => Some(&self.shared.callees),
            Noun::Namespace => Some(&self.shared.namespaces),
            Noun::TrustDomain => Some(&self.shared.trust_domains),
            Noun::Component(_) if self.group.components == ComponentSource::Unknown => None,
            Noun::Component(block) => self.by_block.get(&block),
            Noun::Secret => self.secrets.get(mention.within.as_deref()?),
            Noun::Topic | Noun::Api | Noun::Document => None,
        }
    }

    /// The issue of a name that nothing has.
    fn unknown(&self, head: &Head, mention: &Mention) -> Option<Issue> {
        let Mention { noun, name, key, .. } = mention;
        let names = self.names_for(mention)?;
        let id = if *noun == Noun::Callee { without_namespace(name) } else { name };
        if names.contains(name) || names.contains(id) {
            return None;
        }

        // All components and secrets of an app are at hand. Apps may run elsewhere, in any namespace.
        let is_at_hand = matches!(noun, Noun::Component(_) | Noun::Secret);
        let is_complete = is_at_hand || self.system.extent > Extent::Partial;
        let in_other_form = || match noun {
            Noun::Secret if mention.denies => names.nested_in(id),
            Noun::App if mention.denies => {
                Some(without_namespace(id)).filter(|id| names.contains(id))
            }
            _ => None,
        };

        let original = names
            .original_of(id)
            .or_else(in_other_form)
            .filter(|original| !is_listed(head, mention, original));
        let severity =
            match original {
                // It may well be the name of another app.
                Some(original) if !is_complete && !is_plain_typo(id, original) => {
                    if mention.denies { Severity::Warning } else { Severity::Note }
                }
                Some(_) if mention.denies => Severity::Error,
                Some(_) => Severity::Warning,
                // Secrets differ between environments, and a list may name those of all.
                None if !is_complete
                    || *noun == Noun::Secret && self.system.extent != Extent::Whole =>
                {
                    return None;
                }
                None if *noun == Noun::Secret => Severity::Note,
                None if self.system.extent == Extent::Whole => Severity::Warning,
                // Policies and secret scopes are often shared by systems that have different components.
                None if matches!(noun, Noun::Component(Some(_))) && !mention.denies => {
                    Severity::Warning
                }
                None => Severity::Note,
            };
        let message = format!("{key} names the {noun} {name}, which is not known");
        Some(finding(severity, mention, message, original.or_else(|| names.nearest(id))))
    }

    /// The issue of a component that an app of the document may not use.
    fn out_of_scope(&self, resource: &Resource, mention: &Mention) -> Option<Issue> {
        let Mention { noun, name, .. } = mention;
        let components = self.components.get(name.as_str())?;
        let mut app_ids: Vec<&str> = resource.head().scopes.iter().map(String::as_str).collect();
        // Every app builds a component without scopes. Other documents are only idle in an app that lacks what they name.
        if app_ids.is_empty() && matches!(resource.body, Body::Component(_)) {
            app_ids.extend(self.group.apps.iter().map(|app| app.id));
        }

        let lacks = |app_id: &&str| {
            components.iter().all(|component| !component.head.applies_to(app_id, None))
        };
        let app_id =
            app_ids.into_iter().filter(|app_id| self.shared.apps.contains(app_id)).find(lacks)?;
        let issue = finding(
            Severity::Warning,
            mention,
            format!("the app {app_id} is not in the scopes of the {noun} {name}"),
            None,
        );
        Some(issue.remedy(format!("Add {app_id} to the scopes of {name}.")))
    }

    /// The issue of an HTTP endpoint that a route or a saga calls, and whose scopes leave out the gateway or the saga's app.
    fn closed_endpoint(&self, resource: &Resource, mention: &Mention) -> Option<Issue> {
        let name = mention.name.as_str();
        let endpoints = self.endpoints.get(name)?;
        let scopes = &resource.head().scopes;
        let callers: Vec<&str> = match resource.body {
            Body::Gateway(_) if scopes.is_empty() => {
                self.group.apps.iter().filter(|app| app.is_gateway).map(|app| app.id).collect()
            }
            Body::Gateway(_) | Body::Workflow(_) => scopes.iter().map(String::as_str).collect(),
            _ => return None,
        };

        let lacks = |app_id: &&str| endpoints.iter().all(|head| !head.applies_to(app_id, None));
        let app_id = callers.into_iter().find(lacks)?;
        let message = format!("the app {app_id} is not in the scopes of the HTTP endpoint {name}");
        let issue = finding(Severity::Warning, mention, message, None);
        Some(issue.remedy(format!("Add {app_id} to the scopes of {name}.")))
    }

    /// The issue of a topic that its broker refuses to an app of the document.
    fn forbidden_topic(&self, resource: &Resource, mention: &Mention) -> Option<Issue> {
        let topic = &mention.name;
        let broker = mention.within.as_deref()?;
        let scopes = self.brokers.get(broker)?;
        if !scopes.allowed.is_empty() && !scopes.allowed.contains(topic) {
            let near = crate::spellings::nearest(topic, scopes.allowed.iter().map(String::as_str));
            return Some(finding(
                Severity::Warning,
                mention,
                format!("{topic} is not among the allowedTopics of {broker}"),
                near,
            ));
        }

        let is_consumed = mention.key == "replyTopic" || resource.consumes(topic);
        let (setting, permits): (_, fn(&TopicScopes, &str, &str) -> bool) = if is_consumed {
            ("subscriptionScopes", TopicScopes::can_subscribe)
        } else {
            ("publishingScopes", TopicScopes::can_publish)
        };
        let app_id =
            resource.head().scopes.iter().find(|app_id| !permits(scopes, app_id, topic))?;
        let issue = finding(
            Severity::Warning,
            mention,
            format!("{broker} does not let the app {app_id} use the topic {topic}"),
            None,
        );
        Some(issue.remedy(format!("Grant it in the {setting} of {broker}.")))
    }

    /// The issue of a topic that is written only once.
    fn lone_topic(&self, resource: &Resource, mention: &Mention) -> Option<Issue> {
        let topic = mention.name.as_str();
        if self.shared.confirmed_topics.contains(topic) {
            return None;
        }

        let original = self
            .shared
            .topics
            .original_of(topic)
            .filter(|original| !is_listed(resource.head(), mention, original));
        let severity = match original {
            Some(_) if mention.denies => Severity::Error,
            Some(_) => Severity::Warning,
            // The other end may well be in an app's code.
            None if self.system.extent == Extent::Whole
                && matches!(resource.body, Body::Workflow(_)) =>
            {
                Severity::Note
            }
            None => return None,
        };

        let message =
            format!("{} names the topic {topic}, which is named nowhere else", mention.key);
        Some(finding(
            severity,
            mention,
            message,
            original.or_else(|| self.shared.topics.nearest(topic)),
        ))
    }

    /// The issue of a part of the API that is denied only in versions that it does not have.
    fn unserved_version(&self, configuration: &Configuration, mention: &Mention) -> Option<Issue> {
        let name = &mention.name;
        let served: Vec<&str> = self
            .system
            .apis
            .iter()
            .filter(|(api, _)| api == name)
            .map(|(_, version)| *version)
            .collect();

        let denied: Vec<_> =
            configuration.api.denied.iter().flatten().filter(|rule| rule.name == *name).collect();
        if served.is_empty()
            || denied.is_empty()
            || denied.iter().any(|rule| served.contains(&&*rule.version))
        {
            return None;
        }

        let message = format!("{name} is denied only in a version that it does not have");
        let issue = Issue::error(codes::PROTECTION_VOID, mention.origin.clone(), message);
        Some(issue.remedy(format!("Deny it in each of its versions: {}.", served.join(", "))))
    }

    /// The issue of a protection in a configuration file that is not read as a resource file too.
    fn left_out(&self, mention: &Mention) -> Option<Issue> {
        let origin = &mention.origin;
        let is_same_document = |resource: &Resource| {
            resource.origin.line == origin.line
                && resource.origin.file.file_name() == origin.file.file_name()
        };
        if self.group.resources.iter().any(is_same_document) {
            return None;
        }

        let message =
            format!("--config skips this document, and with it the protection {}", mention.name);
        Some(
            Issue::error(codes::PROTECTION_SKIPPED, origin.clone(), message)
                .remedy("Move it to the resources folder."),
        )
    }

    /// Whether the files define secret stores, and none of them has a scope in `configuration`.
    fn leaves_every_store_open(&self, configuration: &Configuration) -> bool {
        let mut scoped = configuration.secret_scopes.iter().flatten();
        let has_stores = self
            .group
            .components()
            .any(|component| Block::of(&component.type_name) == Some(Block::SecretStores));
        // With several folders, the scopes may be for the stores of another.
        let is_only_group = self.system.groups.len() == 1;
        has_stores
            && is_only_group
            && self.group.components == ComponentSource::Files
            && !scoped.any(|scope| self.components.contains_key(scope.store_name.as_str()))
    }
}

impl Resource {
    /// Whether it takes events from `topic`, rather than publishing there.
    fn consumes(&self, topic: &str) -> bool {
        match &self.body {
            Body::Subscription(subscription) => subscription.topic == topic,
            Body::Workflow(workflow) => workflow.triggers.iter().any(
                |(_, trigger)| matches!(trigger, crate::saga::Trigger::Topic { topic: name, .. } if name.topic == topic),
            ),
            _ => false,
        }
    }
}

/// Whether the list with `mention` has `name` too. Then the one is no typo of the other.
fn is_listed(head: &Head, mention: &Mention, name: &str) -> bool {
    // Each policy of an access list has a namespace and a trust domain of its own.
    let is_list = !matches!(mention.noun, Noun::Namespace | Noun::TrustDomain)
        && (mention.denies || LIST_KEYS.contains(&mention.key));
    is_list
        && head.mentions.0.iter().any(|other| {
            other.key == mention.key && other.noun == mention.noun && other.name == name
        })
}

/// The id in `id.namespace`, as calls write it, or in `namespace/id`, as SLOs do.
fn without_namespace(name: &str) -> &str {
    match name.split_once('/') {
        Some((_, id)) => id,
        None => name.rsplit_once('.').map_or(name, |(id, _)| id),
    }
}

fn finding(severity: Severity, mention: &Mention, message: String, near: Option<&str>) -> Issue {
    let issue = Issue::new(severity, codes::UNKNOWN_TARGET, mention.origin.clone(), message);
    match near {
        Some(near) => issue.remedy(format!("Did you mean {near}? If not, list the name in the document's annotation {DEFINED_ELSEWHERE}.")),
        None => issue,
    }
}
