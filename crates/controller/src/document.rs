//! A resource of the cluster as a document for the loader.

use outrigger_kubernetes::feed::SECRET_STORE;
use serde_json::{Value, json};

/// The only annotation that the loader reads.
const DEFINED_ELSEWHERE: &str = "outrigger.dev/defined-elsewhere";

/// `object` as a document for the loader. It has nothing that Kubernetes or the controller changes.
#[must_use]
pub fn document(object: &Value) -> Value {
    let mut fields = object.as_object().cloned().unwrap_or_default();
    fields.remove("status");
    let mut metadata = object["metadata"].as_object().cloned().unwrap_or_default();
    metadata.retain(|key, _| matches!(&**key, "name" | "namespace" | "uid" | "generation"));
    if let Some(names) = object["metadata"]["annotations"].get(DEFINED_ELSEWHERE) {
        metadata.insert("annotations".to_owned(), json!({ DEFINED_ELSEWHERE: names }));
    }
    fields.insert("metadata".to_owned(), metadata.into());

    let mut document = Value::Object(fields);
    let auth = &object["auth"];
    let names_no_store = auth["secretStore"].is_null() || auth["secretStore"] == "";
    let takes_secrets = matches!(object["kind"].as_str(), Some("Component" | "HTTPEndpoint"));
    if takes_secrets && names_no_store && (auth.is_null() || auth.is_object()) {
        document["auth"]["secretStore"] = json!(SECRET_STORE);
    }
    document
}
