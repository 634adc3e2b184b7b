//! The webhook that converts Subscriptions: `spec.route` of `v1alpha1` is `spec.routes.default` of `v2alpha1`.
//!
//! Routing rules stay in the object, although `v1alpha1` has none. The API server converts back and forth during a patch or a
//! server-side apply, which would otherwise delete them.

use crate::api::items;
use serde_json::{Map, Value, json};

pub(crate) const PATH: &str = "/convert";
const V1: &str = "dapr.io/v1alpha1";
const V2: &str = "dapr.io/v2alpha1";

/// The field `conversion` of a definition that uses the controller behind this Service.
pub(crate) fn webhook(namespace: &str, service: &str, bundle: &str) -> Value {
    json!({
        "strategy": "Webhook",
        "webhook": {
            "conversionReviewVersions": ["v1"],
            "clientConfig": {
                "service": { "namespace": namespace, "name": service, "path": PATH, "port": 443 },
                "caBundle": bundle,
            },
        },
    })
}

/// The name of the Service in a definition's field `conversion`.
pub(crate) fn service(conversion: &Value) -> Option<&str> {
    conversion["webhook"]["clientConfig"]["service"]["name"].as_str()
}

/// The `response` to the `request` of a `ConversionReview`.
pub(crate) fn review(request: &Value) -> Value {
    let version = request["desiredAPIVersion"].as_str().unwrap_or_default();
    let converted: Option<Vec<_>> =
        items(&request["objects"]).iter().map(|object| convert(object, version)).collect();
    match converted {
        Some(objects) => json!({ "result": { "status": "Success" }, "convertedObjects": objects }),
        None => {
            json!({ "result": { "status": "Failure", "message": format!("only {V1} and {V2} are converted") } })
        }
    }
}

/// A malformed `spec` is passed on for the loader to report: a failure here would fail every list that has the object.
fn convert(object: &Value, version: &str) -> Option<Value> {
    let change = match (object["apiVersion"].as_str()?, version) {
        (V1, V2) => upgrade,
        (V2, V1) => downgrade,
        (from, to) => return (from == to).then(|| object.clone()),
    };
    let mut object = object.clone();
    object["apiVersion"] = version.into();
    if let Some(Value::Object(spec)) = object.get_mut("spec") {
        change(spec);
    }
    Some(object)
}

fn upgrade(spec: &mut Map<String, Value>) {
    if let Some(route) = spec.remove("route") {
        let routes = spec.entry("routes").or_insert(Value::Null);
        if !routes.is_object() {
            *routes = json!({});
        }
        routes["default"] = route;
    }
}

fn downgrade(spec: &mut Map<String, Value>) {
    let Some(Value::Object(routes)) = spec.get_mut("routes") else { return };
    let Some(route) = routes.remove("default") else { return };
    if routes.is_empty() {
        spec.remove("routes");
    }
    spec.insert("route".to_owned(), route);
}

#[cfg(test)]
mod tests {
    use super::{V1, V2, convert, json, review};

    #[test]
    fn the_route_becomes_the_default_route() {
        let old = json!({ "apiVersion": V1, "spec": { "topic": "t", "route": "/a" }, "scopes": ["shop"] });
        let new = convert(&old, V2).unwrap();
        assert_eq!(new["spec"], json!({ "topic": "t", "routes": { "default": "/a" } }));
        assert_eq!(convert(&new, V1), Some(old));
    }

    #[test]
    fn a_round_trip_loses_nothing() {
        let rules = json!([{ "match": "true", "path": "/b" }]);
        for routes in
            [json!({ "default": "/a", "rules": rules }), json!({ "rules": rules }), json!(7)]
        {
            let object = json!({ "apiVersion": V2, "spec": { "routes": routes } });
            assert_eq!(convert(&convert(&object, V1).unwrap(), V2), Some(object));
        }
    }

    #[test]
    fn other_versions_fail() {
        let request =
            json!({ "desiredAPIVersion": "dapr.io/v3", "objects": [{ "apiVersion": V1 }] });
        assert_eq!(review(&request)["result"]["status"], "Failure");
    }
}
