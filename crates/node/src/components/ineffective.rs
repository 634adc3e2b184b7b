//! Warnings about resources that have no effect although their names are right: policy targets and configurations.

use outrigger_resources::{
    Body, Component, PolicyTarget, Resource, default_policy_names, type_catalog::Block,
};
use outrigger_settings::app::AppSettings;
use std::path::PathBuf;

/// All warnings for `app`. `bodies` are the resources that apply to it, `all` the resources of every app.
pub fn warnings(bodies: &[&Body], all: &[Resource], app: &AppSettings) -> Vec<String> {
    let mut lines = policies(bodies, all);
    lines.extend(configurations(all, &app.configuration));
    lines
}

/// A warning for each policy target in `bodies` that has no effect. `all` are the resources of every app.
fn policies(bodies: &[&Body], all: &[Resource]) -> Vec<String> {
    let components = || {
        all.iter().filter_map(|resource| match &resource.body {
            Body::Component(found) => Some(&**found),
            _ => None,
        })
    };

    let mut lines = Vec::new();
    for body in bodies {
        let Body::Resiliency(resource) = body else { continue };
        let policies = &resource.policies;
        let targets = &resource.targets;
        let resource = &resource.head.name;
        for name in targets.components.keys() {
            let component = components().find(|component| component.head.name == *name);
            let takes_policies = |found: &Component| {
                matches!(
                    Block::of(&found.type_name),
                    Some(Block::State | Block::Pubsub | Block::Bindings | Block::Crypto)
                )
            };

            if !component.is_none_or(takes_policies) {
                lines.push(format!(
                    "the policies that {resource} names for the component {name} have no effect: \
                     policies apply only to state stores, brokers, bindings and cryptography"
                ));
            }
        }

        for (id, target) in &targets.apps {
            let named = &target.policies.names;
            let unused = policies.keys().filter(|(kind, name)| {
                let defaults = default_policy_names(PolicyTarget::App, *kind);
                !named.is_empty() && !named.contains_key(kind) && defaults.contains(name)
            });
            lines.extend(unused.map(|(_, name)| {
                format!("{name} does not apply to the app {id}, for which {resource} names other policies")
            }));
        }
    }
    lines
}

/// A warning for each configuration that is among the resource files but not in use. Dapr ignores those too.
fn configurations(all: &[Resource], used: &[PathBuf]) -> Vec<String> {
    let stray = all.iter().filter(|resource| {
        let is_used = || used.iter().any(|path| same(path, &resource.origin.file));
        let Body::Configuration(configuration) = &resource.body else { return false };
        // That case is a warning of `System::findings`.
        let is_lost_protection = used.is_empty() && configuration.restricts();
        !is_lost_protection && !is_used()
    });
    stray
        .map(|resource| {
            let name = &resource.head().name;
            let file = resource.origin.file.display();
            format!(
                "the configuration {name} in {file} is not in force: start with --config {file}"
            )
        })
        .collect()
}

fn same(one: &std::path::Path, other: &std::path::Path) -> bool {
    one == other || one.canonicalize().is_ok_and(|one| other.canonicalize().is_ok_and(|o| o == one))
}

#[cfg(test)]
mod tests {
    use super::{configurations, policies};
    use outrigger_resources::Body;
    use std::path::Path;

    const FILE: &str = "\
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: locks}
spec: {type: lock.outrigger, version: v1}
---
apiVersion: dapr.io/v1alpha1
kind: Component
metadata: {name: store}
spec: {type: state.outrigger, version: v1}
---
apiVersion: dapr.io/v1alpha1
kind: Resiliency
metadata: {name: shop}
spec:
  policies:
    timeouts: {short: 2s, DefaultTimeoutPolicy: 9s}
    retries: {DefaultAppRetryPolicy: {duration: 1s}, other: {duration: 1s}}
  targets:
    apps:
      pay: {timeout: short}
    actors:
      Cart: {timeout: short}
    components:
      stor: {outbound: {timeout: short}}
      locks: {outbound: {timeout: short}}
      store: {outbound: {timeout: short}}
";

    #[test]
    fn a_policy_without_effect_is_reported() {
        let (found, issues) = outrigger_resources::parse(Path::new("r.yaml"), FILE.as_bytes());
        assert!(issues.is_empty(), "{issues:?}");
        let bodies: Vec<&Body> = found.iter().map(|document| &document.body).collect();
        let mut lines = policies(&bodies, &found);
        assert_eq!(lines.len(), 2, "{lines:?}");
        let unused =
            lines.iter().position(|line| line.starts_with("DefaultAppRetryPolicy does not"));
        lines.remove(unused.expect("a default that does not apply"));
        assert!(lines[0].contains("component locks"));
    }

    #[test]
    fn unused_configurations_are_reported() {
        let file = "apiVersion: dapr.io/v1alpha1\nkind: Configuration\nmetadata: {name: guard}\n";
        let (found, _) = outrigger_resources::parse(Path::new("r.yaml"), file.as_bytes());
        let lines = configurations(&found, &[]);
        assert!(lines.len() == 1 && lines[0].contains("--config r.yaml"), "{lines:?}");
        assert!(configurations(&found, &["r.yaml".into()]).is_empty());
    }
}
