//! Reads objects one by one, so that a bad object cannot break the list or the watch that all namespaces share.
//!
//! The API server stores objects that are nested more deeply than `serde_json` reads. Such an object keeps its identity, and gets
//! a string as its `spec`, which the loader refuses. Without any `spec`, a Configuration would be valid and protect nothing.

use kube::{
    Resource,
    api::{ApiResource, DynamicObject, ObjectMeta},
    core::DynamicResourceScope,
};
use serde::{Deserialize, Deserializer, Serialize, de::Error};
use serde_json::{Value, value::RawValue};
use std::{borrow::Cow, collections::BTreeMap};

const UNREADABLE: &str = "nested too deeply";

/// An object of any kind, as a part of a larger document.
#[derive(Clone, Debug, Serialize)]
pub(crate) struct Object(pub(crate) DynamicObject);

impl<'de> Deserialize<'de> for Object {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let text = Box::<RawValue>::deserialize(deserializer)?;
        read(text.get()).and_then(serde_json::from_value).map(Self).map_err(D::Error::custom)
    }
}

pub(crate) fn read(text: &str) -> serde_json::Result<Value> {
    serde_json::from_str(text).or_else(|_| {
        let fields: Fields<'_> = serde_json::from_str(text)?;
        let mut object = readable(&fields);
        // Its `managedFields` are as deep as the object.
        if let Some(metadata) = fields.get("metadata") {
            object["metadata"] = readable(&serde_json::from_str(metadata.get())?);
        }
        object["spec"] = UNREADABLE.into();
        Ok(object)
    })
}

type Fields<'a> = BTreeMap<String, &'a RawValue>;

fn readable(fields: &Fields<'_>) -> Value {
    fields
        .iter()
        .filter_map(|(key, text)| {
            Some((key.clone(), serde_json::from_str::<Value>(text.get()).ok()?))
        })
        .collect()
}

impl Resource for Object {
    type DynamicType = ApiResource;
    type Scope = DynamicResourceScope;

    fn kind(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::kind(resource)
    }

    fn group(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::group(resource)
    }

    fn version(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::version(resource)
    }

    fn plural(resource: &ApiResource) -> Cow<'_, str> {
        DynamicObject::plural(resource)
    }

    fn meta(&self) -> &ObjectMeta {
        &self.0.metadata
    }

    fn meta_mut(&mut self) -> &mut ObjectMeta {
        &mut self.0.metadata
    }
}

#[cfg(test)]
mod tests {
    use super::{Object, UNREADABLE};
    use kube::api::{ObjectList, WatchEvent};
    use serde_json::json;

    #[test]
    fn a_deep_object_breaks_neither_a_list_nor_a_watch() {
        let nested = "[".repeat(500) + &"]".repeat(500);
        let deep = format!(
            r#"{{"metadata":{{"name":"deep","managedFields":{nested}}},"spec":{nested},"scopes":["a"]}}"#
        );
        let marked = json!({ "metadata": { "name": "deep" }, "spec": UNREADABLE, "scopes": ["a"] });
        let good = json!({ "metadata": { "name": "good" }, "spec": {} });
        let list = format!(
            r#"{{"apiVersion":"v1","items":[{deep},{good}],"kind":"List","metadata":{{}}}}"#
        );
        let list: ObjectList<Object> = serde_json::from_str(&list).unwrap();
        assert_eq!(json!(list.items), json!([marked, good]));

        let event: WatchEvent<Object> =
            serde_json::from_str(&format!(r#"{{"type":"ADDED","object":{deep}}}"#)).unwrap();
        assert_eq!(json!(event)["object"], marked);
    }
}
