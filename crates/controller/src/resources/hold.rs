//! Keeps a version from all pods of an app while one of them cannot switch to it.
//!
//! A new pod has no queued work and no actors, so it would take the version, and the app would write to two stores.
//! The holder of the Lease notes such apps in an annotation, from which every replica learns of them.

use super::tally::Tally;
use crate::api;
use serde_json::{Value, json};

pub(super) const ANNOTATION: &str = "outrigger.dev/held";

/// The apps for which the version `id` of `object` is held.
pub(super) fn apps(object: &Value, id: &str) -> Vec<String> {
    let text = object["metadata"]["annotations"][ANNOTATION].as_str();
    let held: Value = text.and_then(|it| serde_json::from_str(it).ok()).unwrap_or_default();
    api::items(&held[id]).iter().filter_map(Value::as_str).map(str::to_owned).collect()
}

/// The annotation that follows from `tally`; null for none. Unless that `is_complete`, an objector may just be reconnecting.
pub(super) fn annotation(object: &Value, tally: &Tally, is_complete: bool) -> Value {
    let mut held = tally.objectors.clone();
    if !is_complete {
        held.extend(apps(object, &tally.id));
    }
    if held.is_empty() { Value::Null } else { json!({ &tally.id: held }).to_string().into() }
}
