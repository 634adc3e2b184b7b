//! Watches of the kinds that a cluster has thousands of. They keep only what Services and the plans of gateways are made from.

use crate::{
    api::{Api, Kind, items, members, pick},
    gateway_marks::is_of_gateway,
    watch::{Selection, Watched},
};
use outrigger_kubernetes::names::{ENABLED_ANNOTATION, RESOURCES_VOLUME};
use serde_json::{Value, json};

pub(crate) fn watch(api: &Api, kind: Kind) -> Watched {
    api.watch(kind, Selection { trim: Some(trim), ..Selection::default() })
}

pub(crate) fn trim(object: &mut Value) {
    if is_of_gateway(object) {
        return;
    }
    let mut kept = pick(object, &["apiVersion", "kind", "scopes"]);
    kept["metadata"] =
        pick(&object["metadata"], &["name", "namespace", "uid", "labels", "deletionTimestamp"]);
    kept["spec"] = pick(&object["spec"], &["type", "clusterIP", "ports"]);
    let template = &object["spec"]["template"];
    if !template["metadata"]["annotations"][ENABLED_ANNOTATION].is_null() {
        kept["spec"]["template"] = trimmed_template(template);
    }
    *object = kept;
}

fn trimmed_template(template: &Value) -> Value {
    let annotations: Value = members(&template["metadata"]["annotations"])
        .filter(|(name, _)| name.starts_with("dapr.io/"))
        .map(|(name, value)| (name.clone(), value.clone()))
        .collect();
    let spec = &template["spec"];
    let containers: Value =
        items(&spec["containers"]).iter().map(|container| pick(container, &["ports"])).collect();
    let volumes: Value = items(&spec["volumes"])
        .iter()
        .filter(|volume| volume["name"] == RESOURCES_VOLUME)
        .cloned()
        .collect();
    json!({
        "metadata": { "annotations": annotations },
        "spec": { "containers": containers, "volumes": volumes },
    })
}
