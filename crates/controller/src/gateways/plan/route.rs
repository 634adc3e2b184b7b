//! [`Route`]: a route as one gateway gets it, and its files.

use super::{model::Gateway, status::Refusal};
use crate::{
    api::items,
    gateways::{
        cluster::{Key, POLICY, members, text},
        documents::{self, Files},
    },
};
use outrigger_gateway::resolved::{ANNOTATION, Resolved};
use serde_json::{Map, Value, json};
use std::collections::BTreeSet;

/// No listener can have this name.
const NO_LISTENER: &str = "_none";

/// The name of the policy of closed rules, and of a backend that gets nothing.
pub(super) const CLOSED: &str = "_closed";

/// It makes a closed rule count as guarded, so that other spellings of its paths are refused too.
pub(super) fn closing_policy() -> Files {
    documents::document(POLICY, CLOSED, &Resolved::default(), &json!({"allow": "true"}))
}

/// The backends stay, with no weight, so that other ways to them are still found.
pub(super) fn closed(rule: &Value) -> Value {
    let names =
        items(&rule["backendRefs"]).iter().map(|backend| text(&backend["name"])).chain([CLOSED]);
    let backends: Value = names.map(|name| json!({"name": name, "weight": 0})).collect();
    json!({
        "matches": rule["matches"],
        "filters": [{"type": "ExtensionRef", "extensionRef": {"name": CLOSED}}],
        "backendRefs": backends,
    })
}

pub(super) fn is_closed(rule: &Value) -> bool {
    rule["filters"][0]["extensionRef"]["name"] == CLOSED
}

/// A route as one gateway gets it.
#[derive(Clone)]
pub(super) struct Route {
    pub(super) key: Key,
    /// The name of its document, which metrics and traces show.
    pub(super) name: String,
    pub(super) listeners: BTreeSet<String>,
    pub(super) hostnames: Value,
    pub(super) rules: Vec<Value>,
    pub(super) resolved: Resolved,
    /// Those of its document, besides the one for `resolved`.
    pub(super) annotations: Map<String, Value>,
    /// The policies and compositions of its rules.
    pub(super) needs: Files,
    /// The first reference that could not be resolved.
    pub(super) unresolved: Option<Refusal>,
    /// What the owner has to do beyond the Gateway API.
    pub(super) advice: String,
    /// The indexes of its `parentRefs` that are accepted.
    pub(super) parents: Vec<usize>,
}

impl Route {
    pub(super) fn path(&self) -> String {
        documents::path_of(self.key.kind, &self.name)
    }

    pub(super) fn files(&self, gateway: &Gateway<'_>) -> Files {
        // Without parents it would belong to all listeners.
        let mut listeners = Vec::from_iter(self.listeners.iter().map(String::as_str));
        if listeners.is_empty() {
            listeners.push(NO_LISTENER);
        }

        let parents: Value = listeners
            .into_iter()
            .map(|listener| json!({"name": gateway.key.name, "sectionName": listener}))
            .collect();
        let rules: Value = self.rules.iter().map(without_empty_fields).collect();
        let spec = json!({"parentRefs": parents, "hostnames": self.hostnames, "rules": rules});
        let mut annotations = self.annotations.clone();
        annotations.insert(ANNOTATION.to_owned(), json!(self.resolved).to_string().into());
        let mut files = documents::annotated(
            self.key.kind,
            &self.name,
            &Value::Object(annotations),
            &without_empty_fields(&spec),
        );
        files.extend(self.needs.clone());
        if self.rules.iter().any(is_closed) {
            files.extend(closing_policy());
        }
        files
    }

    pub(super) fn note<T>(&mut self, result: Result<T, Refusal>) -> Option<T> {
        if let Err(refusal) = &result {
            self.unresolved.get_or_insert_with(|| refusal.clone());
        }
        result.ok()
    }
}

/// In a file these look like the remains of a template, and are refused. In Kubernetes they mean the same as no field.
pub(super) fn without_empty_fields(object: &Value) -> Value {
    let filled = members(object)
        .filter(|(_, value)| !value.is_null() && !value.as_array().is_some_and(Vec::is_empty));
    filled.map(|(name, value)| (name.clone(), value.clone())).collect()
}

/// The files of `gateway` with these routes.
pub(super) fn files_of<'r>(
    gateway: &Gateway<'_>,
    routes: impl IntoIterator<Item = &'r Route>,
) -> Files {
    let mut files = gateway.files.clone();
    files.extend(routes.into_iter().flat_map(|route| route.files(gateway)));
    files
}
