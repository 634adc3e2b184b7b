//! The variables that describe a running instance, such as its ports. A registration with Consul can refer to them.
//!
//! Their values are known only after the configuration has been read, so there they stay in the text, as `${NAME}`.

use crate::yaml::{self, Node, Position};
use std::collections::BTreeSet;

/// The variables that Dapr's sidecar sets for itself before it reads its configuration.
const NAMES: [&str; 8] = [
    "APP_ID",
    "APP_PORT",
    "HOST_ADDRESS",
    "DAPR_PORT",
    "DAPR_HTTP_PORT",
    "DAPR_GRPC_PORT",
    "DAPR_METRICS_PORT",
    "DAPR_PROFILE_PORT",
];

/// The settings of a name resolution that make up a registration.
const SECTIONS: [&str; 4] = ["tags", "meta", "checks", "advancedRegistration"];

/// The values of a file in which the variables stay.
#[derive(Default)]
pub(crate) struct Deferred(BTreeSet<Position>);

impl Deferred {
    pub(crate) fn find(source: &str) -> Self {
        let mut deferred = Self::default();
        if !source.contains('$') {
            return deferred;
        }

        for document in yaml::documents(source, &mut |_, _| None) {
            let Some(settings) = document.root.as_deref().and_then(resolver_settings) else {
                continue;
            };
            for section in SECTIONS.into_iter().filter_map(|name| settings.get(name)) {
                deferred.add(section);
            }
        }
        deferred
    }

    /// Whether the variable `name` stays in the value at `position`.
    pub(crate) fn keeps(&self, position: Position, name: &str) -> bool {
        NAMES.contains(&name) && self.0.contains(&position)
    }

    fn add(&mut self, node: &Node) {
        self.0.insert(node.position);
        node.items().iter().for_each(|item| self.add(item));
        node.entries().iter().for_each(|entry| self.add(&entry.node));
    }
}

fn resolver_settings(root: &Node) -> Option<&Node> {
    root.get("spec")?.get("nameResolution")?.get("configuration")
}

#[cfg(test)]
mod tests {
    use crate::Configuration;
    use serde_json::json;
    use std::path::Path;

    const SOURCE: &str = r#"
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: consul}
spec:
  nameResolution:
    component: consul
    configuration:
      client:
        address: ${HOST_ADDRESS}:8500
      tags: ["$APP_ID-${STAGE}"]
      advancedRegistration:
        port: ${APP_PORT}
        address: ${HOST_ADDRESS}
"#;

    #[test]
    fn the_variables_stay_only_in_a_registration() {
        let env = |name: &str| match name {
            "HOST_ADDRESS" => Some("agent".to_owned()),
            "STAGE" => Some("live".to_owned()),
            _ => None,
        };
        let mut configuration = Configuration::default();
        let issues = configuration.read_file(Path::new("c.yaml"), SOURCE.as_bytes(), &env);
        assert!(issues.is_empty(), "{issues:?}");

        let expected = json!({
            "client": { "address": "agent:8500" },
            "tags": ["${APP_ID}-live"],
            "advancedRegistration": { "port": "${APP_PORT}", "address": "${HOST_ADDRESS}" },
        });
        assert_eq!(configuration.name_resolution.configuration, Some(expected));
    }
}
