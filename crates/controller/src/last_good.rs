//! The last good version of a resource, in an annotation of that resource.
//!
//! So it outlives the controller, ends with the resource, and can be read and changed by exactly those who can read and change the
//! resource. It has references to Secrets, and never their values.

use crate::api::{self, Api, ApiError, Kind};
use serde_json::{Value, json};

pub(crate) const ANNOTATION: &str = "outrigger.dev/last-good";
/// All annotations of an object share 256 KiB, and `kubectl apply` needs room for a copy of its own.
const BYTES_MAX: usize = 100 << 10;

/// The last good [document](super::document()) of `object`. An annotation that was copied from another object does not count.
pub(crate) fn read(object: &Value) -> Option<Value> {
    let stored =
        serde_json::from_str(object["metadata"]["annotations"][ANNOTATION].as_str()?).ok()?;
    let document = super::document(&stored);
    let identity = ["/kind", "/metadata/namespace", "/metadata/name", "/metadata/uid"];
    identity.iter().all(|path| document.pointer(path) == object.pointer(path)).then_some(document)
}

/// Records `document` for `object`. One that is too large removes the record, so that an outdated version cannot come back.
pub(crate) async fn write(
    api: &Api,
    kind: Kind,
    object: &Value,
    document: &Value,
) -> Result<(), ApiError> {
    let text = document.to_string();
    let wanted = if text.len() <= BYTES_MAX { Value::String(text) } else { Value::Null };
    let metadata = &object["metadata"];
    if metadata["annotations"][ANNOTATION] == wanted {
        return Ok(());
    }
    let annotations = json!({ ANNOTATION: wanted });
    let patch = json!({ "metadata": { "uid": metadata["uid"], "annotations": annotations } });
    api.merge(kind, api::namespace(object), api::name(object), &patch).await.map(drop)
}
