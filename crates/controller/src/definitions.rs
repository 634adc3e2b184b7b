//! The `CustomResourceDefinition`s of Dapr's kinds and ours.
//!
//! Their schemas accept any field. The loader of resource files checks the objects, so that files and objects cannot differ.

use crate::{
    api::{Kind, items},
    conversion,
};
use outrigger_kubernetes::names::{MANAGED_BY_LABEL, MANAGER};
use serde_json::{Value, json};

pub(crate) const DEFINITION: Kind = Kind::new(
    "apiextensions.k8s.io",
    "v1",
    "CustomResourceDefinition",
    "customresourcedefinitions",
);

pub(crate) const COMPONENT: Kind = dapr("Component", "components");
pub(crate) const ENDPOINT: Kind = dapr("HTTPEndpoint", "httpendpoints");
pub(crate) const POLICY: Kind = own("RoutePolicy", "routepolicies");
pub(crate) const COMPOSITION: Kind = own("Composition", "compositions");
pub(crate) const SUBSCRIPTION: Kind =
    Kind::new("dapr.io", "v2alpha1", "Subscription", "subscriptions");

/// The kinds that the controller defines, each in the version in which it is stored.
pub const KINDS: [Kind; 10] = [
    COMPONENT,
    SUBSCRIPTION,
    dapr("Configuration", "configurations"),
    dapr("Resiliency", "resiliencies"),
    ENDPOINT,
    dapr("WorkflowAccessPolicy", "workflowaccesspolicies"),
    own("Saga", "sagas"),
    own("Workflow", "workflows"),
    POLICY,
    COMPOSITION,
];

/// Marks a schema as ours, so it must stay as it is. A label would survive when Dapr's definition is applied over ours.
const DESCRIPTION: &str = "Defined by Outrigger. It has the same fields as in a resource file.";

const fn dapr(name: &'static str, plural: &'static str) -> Kind {
    Kind::new("dapr.io", "v1alpha1", name, plural)
}

const fn own(name: &'static str, plural: &'static str) -> Kind {
    Kind::new("outrigger.dev", "v1", name, plural)
}

pub(crate) fn name(kind: Kind) -> String {
    format!("{}.{}", kind.plural, kind.group)
}

/// Whether objects of `kind` can be read and written under `definition`.
pub(crate) fn serves(definition: &Value, kind: Kind) -> bool {
    let is_served = |version: &Value| version["name"] == kind.version && version["served"] == true;
    is_established(definition) && items(&definition["spec"]["versions"]).iter().any(is_served)
}

pub(crate) fn is_established(definition: &Value) -> bool {
    items(&definition["status"]["conditions"])
        .iter()
        .any(|condition| condition["type"] == "Established" && condition["status"] == "True")
}

/// Our definition of `kind`. `conversion` is used if the kind has several versions.
pub(crate) fn definition(kind: Kind, conversion: &Value) -> Value {
    let mut definition = json!({
        "metadata": { "name": name(kind), "labels": { MANAGED_BY_LABEL: MANAGER } },
        "spec": {
            "group": kind.group,
            "scope": "Namespaced",
            "names": { "kind": kind.name, "plural": kind.plural, "categories": ["outrigger"] },
            "versions": [version(kind, kind.version)],
        },
    });

    if kind == SUBSCRIPTION {
        definition["spec"]["versions"] =
            json!([version(kind, "v1alpha1"), version(kind, kind.version)]);
        definition["spec"]["conversion"] = conversion.clone();
    }
    definition
}

/// The fields of `spec` that have to change in an `installed` definition.
///
/// A schema is updated only when a replica starts, so that replicas of two releases do not undo each other's writes for ever.
pub(crate) fn changes(installed: &Value, wanted: &Value, is_starting: bool) -> Option<Value> {
    let installed = &installed["spec"];
    let wanted = &wanted["spec"];
    let is_ours =
        installed["versions"][0]["schema"]["openAPIV3Schema"]["description"] == DESCRIPTION;
    let fields: &[&str] = if is_ours && is_starting {
        &["versions", "conversion"]
    } else if conversion::service(&installed["conversion"])
        == conversion::service(&wanted["conversion"])
    {
        &["conversion"]
    } else {
        &[]
    };

    let mut changes = Value::Null;
    for field in fields {
        if !wanted[field].is_null() && installed[field] != wanted[field] {
            changes[field] = wanted[field].clone();
        }
    }
    changes.is_object().then_some(changes)
}

fn version(kind: Kind, version: &str) -> Value {
    let mut schema = json!({ "type": "object", "x-kubernetes-preserve-unknown-fields": true });
    schema["properties"] = json!({ "spec": schema, "status": schema });
    schema["description"] = DESCRIPTION.into();
    json!({
        "name": version,
        "served": true,
        "storage": version == kind.version,
        "schema": { "openAPIV3Schema": schema },
        "subresources": { "status": {} },
        "additionalPrinterColumns": columns(kind),
    })
}

fn columns(kind: Kind) -> Vec<Value> {
    let text = |name: &str, path: &str| json!({ "name": name, "type": "string", "jsonPath": path });
    let ready = text("Ready", r#".status.conditions[?(@.type=="Ready")].status"#);
    let loaded = text("Loaded", ".status.loaded");
    let mut columns = match kind {
        COMPONENT => vec![text("Type", ".spec.type"), ready, loaded],
        SUBSCRIPTION => {
            vec![text("Pubsub", ".spec.pubsubname"), text("Topic", ".spec.topic"), ready, loaded]
        }
        POLICY | COMPOSITION => vec![ready],
        _ => vec![ready, loaded],
    };
    columns.push(text("Error", ".status.error"));
    columns
        .push(json!({ "name": "Age", "type": "date", "jsonPath": ".metadata.creationTimestamp" }));
    columns
}

#[cfg(test)]
mod tests {
    use super::{SUBSCRIPTION, changes, conversion::webhook, definition, json};

    #[test]
    fn only_our_own_schema_and_our_own_conversion_are_updated() {
        let ours = webhook("system", "controller", "root");
        let wanted = definition(SUBSCRIPTION, &ours);
        assert_eq!(changes(&wanted, &wanted, true), None);

        let mut installed = wanted.clone();
        installed["spec"]["versions"][0]["additionalPrinterColumns"] = json!([]);
        assert_eq!(
            changes(&installed, &wanted, true),
            Some(json!({ "versions": wanted["spec"]["versions"] }))
        );
        assert_eq!(changes(&installed, &wanted, false), None);

        installed["spec"]["versions"][0]["schema"] =
            json!({ "openAPIV3Schema": { "type": "object" } });
        installed["spec"]["conversion"] = webhook("dapr-system", "dapr-webhook", "theirs");
        assert_eq!(changes(&installed, &wanted, true), None);

        // What Dapr's operator makes of a conversion that was taken over, whenever it starts.
        installed["spec"]["conversion"] = webhook("dapr-system", "controller", "theirs");
        assert_eq!(changes(&installed, &wanted, false), Some(json!({ "conversion": ours })));
    }
}
