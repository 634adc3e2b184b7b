//! The form in which resources stay in memory.
//!
//! Each map of a parsed object takes over 600 bytes, and a small Component with its status has a dozen. So a *packed* object has
//! only what identifies it, and the whole as text.

use serde_json::{Value, json};

const TEXT: &str = "text";

pub(super) fn pack(object: &mut Value) {
    let metadata = &object["metadata"];
    *object = json!({
        "apiVersion": object["apiVersion"],
        "kind": object["kind"],
        "metadata": {
            "name": metadata["name"],
            "namespace": metadata["namespace"],
            "uid": metadata["uid"],
            "generation": metadata["generation"],
        },
        TEXT: object.to_string(),
    });
}

pub(super) fn unpack(packed: &Value) -> Value {
    // It has been read once, so it can be read again.
    packed[TEXT].as_str().and_then(|text| crate::object::read(text).ok()).unwrap_or_default()
}
