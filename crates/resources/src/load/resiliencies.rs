//! Policies and targets of one `Resiliency` that another replaces. The later one wins, as in Dapr, and the order of file names
//! decides which that is.

use crate::{
    codes,
    issue::{Issue, Origin, Severity},
    resiliency::{PolicyKind, PolicyNames, PolicySettings, Resiliency},
    resource::{Body, Resource},
    value::Head,
};
use std::collections::BTreeMap;

/// What a resource says under one name.
#[derive(PartialEq)]
enum Content<'a> {
    Policy(&'a PolicySettings),
    Target(Vec<&'a BTreeMap<PolicyKind, String>>),
}

/// Warns of each policy and target that an app gets from two resources which disagree.
pub(super) fn check(resources: &[Resource], issues: &mut Vec<Issue>) {
    let mut seen: BTreeMap<String, Vec<(&Resiliency, Content<'_>)>> = BTreeMap::new();
    for resource in resources {
        let Body::Resiliency(resiliency) = &resource.body else { continue };
        for (subject, content, origin) in entries(resiliency) {
            let earlier = seen.entry(subject.clone()).or_default();
            let replaced = earlier.iter().rev().find(|(other, other_content)| {
                *other_content != content && share_an_app(&other.head, &resiliency.head)
            });
            if let Some((other, _)) = replaced {
                let message =
                    format!("{subject} replaces that of {}, at {}", other.head.name, other.origin);
                let issue = Issue::new(Severity::Warning, codes::REPLACED, origin.clone(), message);
                issues.push(issue.remedy(
                    "Keep one of the two, rename a policy, or give the resources different scopes.",
                ));
            }
            earlier.push((resiliency, content));
        }
    }
}

/// The parts of `resiliency` that are replaced as a whole, each with its description and position.
fn entries<'a>(resiliency: &'a Resiliency) -> Vec<(String, Content<'a>, &'a Origin)> {
    let mut all = Vec::new();
    for ((kind, name), policy) in &resiliency.policies {
        let subject = format!("the {} {name}", kind.display_name());
        all.push((subject, Content::Policy(&policy.settings), &policy.origin));
    }

    let mut add_target = |subject: String, parts: &[&'a PolicyNames]| {
        let origin = parts.iter().find_map(|part| part.origin.as_ref());
        let content = Content::Target(parts.iter().map(|part| &part.names).collect());
        all.push((subject, content, origin.unwrap_or(&resiliency.origin)));
    };
    let targets = &resiliency.targets;
    for (id, app) in &targets.apps {
        // A target with only an inbound section does not affect outgoing calls.
        if app.inbound.is_none() || !app.policies.names.is_empty() {
            add_target(format!("the entry for calls to the app {id}"), &[&app.policies]);
        }
        if let Some(inbound) = &app.inbound {
            add_target(format!("the inbound entry of the app {id}"), &[inbound]);
        }
    }

    for (name, actor) in &targets.actors {
        add_target(format!("the entry for the actor {name}"), &[&actor.policies]);
    }
    for (name, component) in &targets.components {
        add_target(
            format!("the entry for the component {name}"),
            &[&component.outbound, &component.inbound],
        );
    }
    all
}

fn share_an_app(one: &Head, other: &Head) -> bool {
    let in_other_namespaces =
        matches!((&one.namespace, &other.namespace), (Some(one), Some(other)) if one != other);
    let is_for_all = one.scopes.is_empty() || other.scopes.is_empty();
    !in_other_namespaces && (is_for_all || one.scopes.iter().any(|app| other.scopes.contains(app)))
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    fn messages(documents: &[(&str, &str, &str)]) -> Vec<String> {
        let document = |(scopes, timeout, target): &(&str, &str, &str)| {
            format!(
                "---\napiVersion: dapr.io/v1alpha1\nkind: Resiliency\nmetadata: {{name: r}}\nscopes: [{scopes}]\n\
                 spec: {{policies: {{timeouts: {{{timeout}}}}}, targets: {{apps: {{cart: {{timeout: {target}}}}}}}}}\n"
            )
        };
        let source: Vec<String> = documents.iter().map(document).collect();
        let (mut resources, issues) = crate::parse(Path::new("r.yaml"), source.concat().as_bytes());
        assert_eq!(issues, []);
        crate::check_together(&mut resources).into_iter().map(|issue| issue.message).collect()
    }

    #[test]
    fn only_resources_that_disagree_for_one_app_are_reported() {
        let first = ("shop", "short: 1s", "short");
        assert_eq!(messages(&[first, first, ("pay", "short: 9s", "short")]), [""; 0]);
        for (second, subject) in [
            (("", "short: 9s", "short"), "short replaces"),
            (("shop, pay", "long: 9s", "long"), "the app cart replaces"),
        ] {
            let found = messages(&[first, second]);
            assert!(matches!(&found[..], [only] if only.contains(subject)), "{found:?}");
        }
    }
}
