//! The keys around the `spec` of an SLO's document. Only `spec` is stored, so a field that has slipped out of it would be lost.

use outrigger_resources::spellings::nearest;
use serde_json::Value;

const TOP_KEYS: [&str; 8] =
    ["apiVersion", "kind", "metadata", "spec", "status", "description", "labels", "annotations"];
/// Each field of an SLO, and where it belongs.
const PLACES: [(&str, &str); 14] = [
    ("name", "metadata or spec.workflow"),
    ("namespace", "metadata"),
    ("calls", "spec"),
    ("events", "spec"),
    ("workflow", "spec"),
    ("target", "spec"),
    ("latency", "spec"),
    ("degraded", "spec"),
    ("webhook", "spec"),
    ("app", "spec.calls, spec.events or spec.workflow"),
    ("operation", "spec.calls"),
    ("from", "spec.calls"),
    ("topic", "spec.events"),
    ("type", "spec.events"),
];
/// Keys of `metadata` that are right although they resemble a field. Kubernetes adds `generation`.
const METADATA_KEYS: [&str; 3] = ["name", "namespace", "generation"];

/// Whether `document` is an SLO, or would be one but for a slip in its `kind`.
pub(crate) fn is_meant_as_slo(document: &Value) -> bool {
    let spec = &document["spec"];
    let watches =
        ["calls", "events", "workflow"].iter().any(|indicator| spec[indicator]["app"].is_string());
    has_kind(document) || (watches && !spec["target"].is_null())
}

/// The first key that would be ignored, with the right form.
pub(crate) fn slip(document: &Value) -> Option<String> {
    if !has_kind(document) {
        return Some("it has the spec of an SLO: write kind: SLO".to_owned());
    }

    // A key with `x-` is the usual place for YAML anchors.
    if let Some(key) = keys(document).find(|key| !TOP_KEYS.contains(key) && !key.starts_with("x-"))
    {
        let advice = right_place(key)
            .unwrap_or_else(|| "an SLO has apiVersion, kind, metadata and spec".to_owned());
        return Some(format!("{key} has no effect at the top: {advice}"));
    }
    keys(&document["metadata"])
        .filter(|key| !METADATA_KEYS.contains(key))
        .find_map(|key| Some(format!("metadata.{key} has no effect: {}", right_place(key)?)))
}

fn has_kind(document: &Value) -> bool {
    document["kind"].as_str().is_some_and(|kind| kind.eq_ignore_ascii_case("SLO"))
}

fn keys(mapping: &Value) -> impl Iterator<Item = &str> {
    mapping.as_object().into_iter().flatten().map(|(key, _)| key.as_str())
}

fn right_place(key: &str) -> Option<String> {
    let meant = nearest(key, PLACES.map(|(field, _)| field))?;
    let (_, place) = PLACES.iter().find(|(field, _)| *field == meant)?;
    Some(format!("write {meant} under {place}"))
}

#[cfg(test)]
mod tests {
    use super::{is_meant_as_slo, slip};
    use serde_json::json;

    #[test]
    fn a_key_outside_of_spec_is_not_dropped() {
        let right = json!({
            "kind": "SLO",
            "metadata": { "name": "pay", "labels": {}, "generation": 2 },
            "spec": { "calls": { "app": "till" }, "target": "99%" },
        });
        assert_eq!(slip(&right), None);

        for (key, value, advice) in [
            ("latency", json!("1s"), "latency under spec"),
            ("operaton", json!("/pay"), "operation under spec.calls"),
            ("threshold", json!("1s"), "metadata and spec"),
            ("metadata", json!({ "latency": "1s" }), "latency under spec"),
            ("kind", json!("SL0"), "kind: SLO"),
        ] {
            let mut wrong = right.clone();
            wrong[key] = value;
            assert!(is_meant_as_slo(&wrong));
            assert!(slip(&wrong).unwrap().ends_with(advice), "{wrong}");
        }
    }
}
