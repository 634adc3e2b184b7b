//! What the documents of a system allow and restrict, in words.

use super::{System, topic_scopes};
use crate::{
    AccessControl, Action, ApiProtocol, ApiRule, Body, Component, Configuration, Head, SecretScope,
    ValueSource, WorkflowAccessPolicy,
    gateway::{GatewayResource, PathMatch, RoutePolicy, Spec, TcpBackend},
    type_catalog::Block,
};
use serde::Serialize;
use std::collections::{BTreeMap, BTreeSet};

/// One rule that is in force.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
pub struct InForce {
    /// What it is about, such as `calls`, `state` or `routes`.
    pub area: &'static str,
    /// The app, component or route that it is for.
    pub subject: String,
    /// What is allowed.
    pub rule: String,
}

/// The route policies by name. Gateways with different scopes or namespaces may each have one of a name.
type Policies<'a> = BTreeMap<&'a str, Vec<(&'a GatewayResource, &'a RoutePolicy)>>;

/// An area, and a rule of it.
type Rule = (&'static str, String);

impl System<'_> {
    /// Who may call what, what is encrypted, and which routes are open; sorted by area and subject.
    #[must_use]
    pub fn in_force(&self) -> Vec<InForce> {
        let mut all = Vec::new();
        let mut add = |subject: &str, rules: Vec<Rule>| {
            all.extend(rules.into_iter().map(|(area, rule)| InForce {
                area,
                subject: subject.to_owned(),
                rule,
            }));
        };

        for group in &self.groups {
            for app in group.apps.iter().filter(|app| !app.is_gateway) {
                let id = if app.id.is_empty() { "the app" } else { app.id };
                add(id, calls(&app.configuration.access_control));
                add(id, other_restrictions(app.configuration));
            }

            let mut policies = Policies::new();
            for resource in group.resources {
                if let Body::Gateway(document) = &resource.body
                    && let Ok(Spec::Policy(policy)) = &document.spec
                {
                    policies.entry(&document.head.name).or_default().push((document, policy));
                }
            }

            for resource in group
                .resources
                .iter()
                .filter(|resource| !self.other_apps.is_empty() || group.uses(resource))
            {
                let name = &resource.head().name;
                match &resource.body {
                    Body::Component(component) => add(name, of_component(component)),
                    Body::HttpEndpoint(endpoint) => {
                        add(name, vec![("scopes", apps_of(&endpoint.head))])
                    }
                    Body::WorkflowAccessPolicy(policy) => {
                        add(&apps_of(&policy.head), workflows(policy))
                    }
                    Body::Gateway(document) => {
                        add(&with_limits(&document.head), routes(document, &policies))
                    }
                    Body::Configuration(configuration)
                        if group.apps.is_empty() && configuration.restricts() =>
                    {
                        let subject =
                            format!("apps with --config {}", resource.origin.file.display());
                        add(&subject, calls(&configuration.access_control));
                        add(&subject, other_restrictions(configuration));
                    }
                    _ => {}
                }
            }
        }

        // The rules of one subject keep their order, since the first that matches decides.
        all.sort_by(|one, other| (one.area, &one.subject).cmp(&(other.area, &other.subject)));
        let mut seen = BTreeSet::new();
        all.retain(|rule| seen.insert(rule.clone()));
        all
    }
}

impl Configuration {
    /// Whether it keeps anybody from anything.
    #[must_use]
    pub fn restricts(&self) -> bool {
        calls(&self.access_control) != calls(&AccessControl::default())
            || !other_restrictions(self).is_empty()
    }
}

fn listed<T: AsRef<str>>(names: impl IntoIterator<Item = T>) -> String {
    let names: Vec<String> = names.into_iter().map(|name| name.as_ref().to_owned()).collect();
    if names.is_empty() { "nothing".to_owned() } else { names.join(", ") }
}

fn apps_of(head: &Head) -> String {
    if head.scopes.is_empty() { "every app".to_owned() } else { listed(&head.scopes) }
}

/// The name of a document, with the namespace and the apps to which it is limited.
fn with_limits(head: &Head) -> String {
    let namespace =
        head.namespace.as_ref().map(|namespace| format!(" in {namespace}")).unwrap_or_default();
    let apps = if head.scopes.is_empty() {
        String::new()
    } else {
        format!(" of {}", listed(&head.scopes))
    };
    format!("{}{apps}{namespace}", head.name)
}

fn calls(control: &AccessControl) -> Vec<Rule> {
    let may = |action| if action == Action::Allow { "may" } else { "may not" };
    let policies = control.policies.as_deref().unwrap_or_default();
    let default = control.default_action.unwrap_or(if policies.is_empty() {
        Action::Allow
    } else {
        Action::Deny
    });
    let mut rules = Vec::new();
    for policy in policies {
        let caller = format!("{} ({}, {})", policy.app_id, policy.namespace, policy.trust_domain);
        for operation in &policy.operations {
            let verbs =
                if operation.verbs.is_empty() { "*".to_owned() } else { listed(&operation.verbs) };
            rules.push(format!(
                "{caller} {} call {verbs} {}",
                may(operation.action),
                operation.name
            ));
        }

        let rest = if policy.operations.is_empty() { "anything" } else { "anything else" };
        rules.push(format!(
            "{caller} {} call {rest}",
            may(policy.default_action.unwrap_or(default))
        ));
    }

    let who = if default == Action::Allow { "open: every" } else { "no" };
    let other = if policies.is_empty() { "" } else { " other" };
    rules.push(format!("{who}{other} app may call its methods"));
    rules.into_iter().map(|rule| ("calls", rule)).collect()
}

/// The restrictions of a configuration besides its access list.
fn other_restrictions(configuration: &Configuration) -> Vec<Rule> {
    let mut rules = Vec::new();
    let allowed = configuration.api.allowed.as_deref().unwrap_or_default();
    let denied = configuration.api.denied.as_deref().unwrap_or_default();
    if !allowed.is_empty() || !denied.is_empty() {
        for (protocol, shown) in [(ApiProtocol::Http, "HTTP"), (ApiProtocol::Grpc, "gRPC")] {
            let parts = |list: &[ApiRule]| {
                let of_protocol: Vec<_> =
                    list.iter().filter(|rule| rule.protocol == protocol).collect();
                (!of_protocol.is_empty()).then(|| {
                    listed(of_protocol.iter().map(|rule| format!("{} {}", rule.name, rule.version)))
                })
            };
            let served = parts(allowed)
                .map_or_else(|| "everything".to_owned(), |parts| format!("only {parts}"));
            let except = parts(denied).map(|parts| format!(", except {parts}")).unwrap_or_default();
            rules.push(("api", format!("over {shown}: {served}{except}")));
        }
    }

    for (area, handlers) in
        [("api", &configuration.http_pipeline), ("calls", &configuration.app_http_pipeline)]
    {
        rules.extend(handlers.iter().flatten().map(|handler| {
            (area, format!("HTTP requests pass {} ({})", handler.name, handler.type_name))
        }));
    }

    rules.extend(configuration.secret_scopes.iter().flatten().map(secrets));
    rules.extend(
        configuration
            .components_deny
            .iter()
            .flatten()
            .map(|name| ("api", format!("no component of the type {name}"))),
    );
    rules
}

fn secrets(scope: &SecretScope) -> Rule {
    let readable = if !scope.allowed.is_empty() || scope.default_access == Action::Deny {
        listed(&scope.allowed)
    } else if scope.denied.is_empty() {
        "everything".to_owned()
    } else {
        format!("everything but {}", listed(&scope.denied))
    };
    ("secrets", format!("of {} it may read {readable}", scope.store_name))
}

fn of_component(component: &Component) -> Vec<Rule> {
    let mut rules = vec![("scopes", apps_of(&component.head))];
    match Block::of(&component.type_name) {
        Some(Block::State) => rules.push(("state", encryption(component))),
        Some(Block::Workflow) => rules.push(("workflows", encryption(component))),
        Some(Block::Pubsub) => {
            rules.extend(topics(component).into_iter().map(|rule| ("topics", rule)))
        }
        _ => {}
    }
    rules
}

fn encryption(store: &Component) -> String {
    match store.entry("primaryEncryptionKey").map(|entry| &entry.value) {
        Some(ValueSource::Secret { name, .. }) => format!("encrypted with the secret {name}"),
        Some(ValueSource::Env(name)) => format!("encrypted with the variable {name}"),
        Some(ValueSource::Literal(_)) => "encrypted with a key in its file".to_owned(),
        None if store.type_name == "state.cached" => {
            format!("as {}", store.literal("store").unwrap_or("its store"))
        }
        None if store.entry("secondaryEncryptionKey").is_some() => {
            "not encrypted: a secondary key only decrypts".to_owned()
        }
        None => "not encrypted".to_owned(),
    }
}

fn topics(broker: &Component) -> Vec<String> {
    let declared = crate::protective::declared::entries_of("pubsub.");
    let mut entries = declared.filter_map(|setting| broker.entry(setting.path));
    if let Some(entry) = entries.find(|entry| !matches!(entry.value, ValueSource::Literal(_))) {
        return vec![format!("not shown: {} comes from a secret or a variable", entry.name)];
    }

    let scopes = topic_scopes(broker);
    let mut rules = Vec::new();
    for (verb, grants) in
        [("publish to", &scopes.publishing), ("subscribe to", &scopes.subscription)]
    {
        rules.extend(
            grants.iter().map(|(app, topics)| format!("{app} may {verb} {}", listed(topics))),
        );
        let who = if grants.is_empty() { "every app" } else { "every other app" };
        let open = match (scopes.allowed.is_empty(), scopes.protected.is_empty()) {
            (false, _) => listed(scopes.allowed.difference(&scopes.protected)),
            (true, false) => format!("every topic but {}", listed(&scopes.protected)),
            (true, true) => "every topic".to_owned(),
        };
        rules.push(format!("{who} may {verb} {open}"));
    }
    rules
}

fn workflows(policy: &WorkflowAccessPolicy) -> Vec<Rule> {
    let mut rules = vec!["other apps may do only what a policy grants".to_owned()];
    for rule in &policy.rules {
        let callers = listed(&rule.callers);
        rules.extend(rule.workflows.iter().map(|(name, operations)| {
            format!("{callers} may {} the workflow {name}", listed(operations))
        }));
        rules.extend(
            rule.activities.iter().map(|name| format!("{callers} may run the activity {name}")),
        );
    }
    rules.into_iter().map(|rule| ("workflows", rule)).collect()
}

/// What a client needs to pass the policies with these `names`, which the route `document` has.
fn guard_of(document: &GatewayResource, names: &[String], policies: &Policies<'_>) -> String {
    let guard_of_policy = |name: &String| {
        let named = policies.get(name.as_str())?.iter();
        let reached = named.filter(|(resource, _)| resource.head.shares_apps_with(&document.head));
        reached
            .map(|(resource, policy)| {
                requirements(resource, policy).unwrap_or_else(|| "open".to_owned())
            })
            .reduce(|one, other| format!("{one}; at another gateway: {other}"))
    };
    let guards: Vec<_> =
        names.iter().filter_map(guard_of_policy).filter(|guard| guard != "open").collect();
    if guards.is_empty() { "open".to_owned() } else { guards.join(", and ") }
}

fn on_hosts(hostnames: &[String]) -> String {
    if hostnames.is_empty() { String::new() } else { format!(" on {}", listed(hostnames)) }
}

fn routes(document: &GatewayResource, policies: &Policies<'_>) -> Vec<Rule> {
    if let Ok(Spec::TcpRoute(route)) = &document.spec {
        let hosts = on_hosts(&route.hostnames);
        let addresses = Vec::from_iter(route.backends.iter().map(TcpBackend::address));
        let to = listed(&addresses);
        let guard = guard_of(document, route.policy.as_slice(), policies);
        return vec![("routes", format!("connections{hosts} to {to}: {guard}"))];
    }

    let Ok(Spec::Route(route)) = &document.spec else { return Vec::new() };
    let hosts = on_hosts(&route.hostnames);
    let mut rules = Vec::new();
    for rule in &route.rules {
        let guard = guard_of(document, &document.rule_options(rule).policies, policies);
        let to = match rule.filters.redirect {
            Some(_) => "a redirect".to_owned(),
            None => listed(rule.backends.iter().map(|backend| &backend.name)),
        };
        for one in &rule.matches {
            let method = one.method.map(|method| format!("{method} ")).unwrap_or_default();
            let path = match one.kind {
                PathMatch::Exact => one.path.clone(),
                PathMatch::Prefix => format!("{}/...", one.path.trim_end_matches('/')),
                PathMatch::Regex => format!("~{}", one.path),
            };
            let conditions: String = one
                .headers
                .iter()
                .chain(&one.query)
                .map(|condition| format!(" if {}={}", condition.name, condition.value))
                .collect();
            rules.push(("routes", format!("{method}{path}{hosts}{conditions} to {to}: {guard}")));
        }
    }
    rules
}

/// What a client needs to pass `policy`; `None` if it lets everybody in.
fn requirements(document: &GatewayResource, policy: &RoutePolicy) -> Option<String> {
    let options = document.policy_options();
    let address = |word, ranges: &[String]| {
        (!ranges.is_empty()).then(|| format!("an address {word} {}", listed(ranges)))
    };
    let token = policy.jwt.as_ref().map(|jwt| format!("a token of {}", jwt.issuer));
    let key = policy.api_key.as_ref().map(|_| "an API key".to_owned());
    let login = token.into_iter().chain(key).reduce(|token, key| format!("{token} or {key}"));
    let conditions = login
        .into_iter()
        .chain(address("in", &options.allowed_addresses))
        .chain(address("outside", &options.denied_addresses))
        .chain(options.external_auth.is_some().then(|| "external authorisation".to_owned()))
        .chain(policy.allow.clone())
        .reduce(|login, condition| format!("{login}, and {condition}"));
    conditions.map(|conditions| format!("needs {conditions}"))
}
