//! [`Inventory`]: the apps and resources among the objects of a cluster.

use crate::cli::k8s::annotations::Annotations;
use outrigger_controller::{
    api::{self, items},
    document,
};
use outrigger_resources::{Body, Component, Head, Issue, Resource};
use serde_json::Value;
use std::{
    collections::{BTreeMap, BTreeSet},
    path::Path,
};

#[derive(Default)]
pub(super) struct Inventory {
    pub(super) namespace: String,
    /// With and without a sidecar.
    pub(super) workloads: Vec<Workload>,
    pub(super) documents: Vec<Document>,
    /// The Components with their annotations, as the webhook gets them.
    pub(super) components: Vec<Value>,
    /// The data of each `ConfigMap`.
    pub(super) config_maps: BTreeMap<String, Value>,
    /// Those of other namespaces.
    pub(super) foreign_apps: Vec<Workload>,
    pub(super) foreign_documents: Vec<Document>,
    /// What could not be read, and why.
    pub(super) gaps: Vec<String>,
}

/// A pod, or an object that makes pods.
pub(super) struct Workload {
    pub(super) label: String,
    pub(super) object: Value,
}

/// An object of one of Dapr's kinds, as a sidecar would get it.
pub(super) struct Document {
    pub(super) label: String,
    pub(super) value: Value,
    /// `None` if the loader refuses it.
    pub(super) resource: Option<Resource>,
    pub(super) issues: Vec<Issue>,
}

impl Inventory {
    /// Among the `objects`, owners must precede what they own.
    pub(super) fn new(namespace: &str, objects: Vec<Value>) -> Self {
        let mut inventory = Self { namespace: namespace.to_owned(), ..Self::default() };
        for object in objects {
            inventory.add(object);
        }
        inventory
    }

    fn add(&mut self, object: Value) {
        let is_local = api::namespace(&object) == self.namespace;
        if object["kind"] == "ConfigMap" {
            self.config_maps.insert(api::name(&object).to_owned(), object["data"].clone());
        } else if object["apiVersion"]
            .as_str()
            .is_some_and(|version| version.starts_with("dapr.io/"))
        {
            let documents =
                if is_local { &mut self.documents } else { &mut self.foreign_documents };
            documents.push(Document::new(&object));
            if is_local && object["kind"] == "Component" {
                self.components.push(object);
            }
        } else {
            let workload = Workload { label: label(&object["kind"], api::name(&object)), object };
            if is_local && !workload.has_finished() && !self.stands_for(&workload) {
                self.workloads.push(workload);
            } else if !is_local && workload.is_app() {
                self.foreign_apps.push(workload);
            }
        }
    }

    /// Whether a known workload makes `other`. For an owner of another kind, such as an Argo Rollout, one pod stands for all.
    fn stands_for(&self, other: &Workload) -> bool {
        let has = |label: String| self.workloads.iter().any(|workload| workload.label == label);
        items(&other.object["metadata"]["ownerReferences"]).iter().any(|owner| {
            let name = owner["name"].as_str().unwrap_or_default();
            // A Deployment calls its ReplicaSets NAME-HASH.
            let deployment = name.rsplit_once('-').map_or(name, |(start, _)| start);
            has(label(&owner["kind"], name))
                || owner["kind"] == "ReplicaSet" && has(format!("deployment/{deployment}"))
                || other.object["kind"] == "Pod"
                    && self.apps().any(|workload| workload.app_id() == other.app_id())
        })
    }

    /// The namespace as the object of a finding.
    pub(super) fn label(&self) -> String {
        format!("namespace/{}", self.namespace)
    }

    pub(super) fn apps(&self) -> impl Iterator<Item = &Workload> {
        self.workloads.iter().filter(|workload| workload.is_app())
    }

    pub(super) fn app_ids(&self) -> Vec<&str> {
        Vec::from_iter(BTreeSet::from_iter(self.apps().map(Workload::app_id)))
    }

    /// The apps in the scopes of a resource.
    pub(super) fn users_of(&self, head: &Head) -> Vec<&Workload> {
        self.apps().filter(|app| head.applies_to(app.app_id(), Some(&self.namespace))).collect()
    }

    pub(super) fn document(&self, label: &str) -> Option<&Document> {
        self.documents.iter().find(|document| document.label == label)
    }

    pub(super) fn component(&self, name: &str) -> Option<&Component> {
        self.document(&format!("component/{name}"))?.component()
    }
}

impl Workload {
    pub(super) fn pod(&self) -> &Value {
        match self.object["kind"].as_str() {
            Some("Pod") => &self.object,
            Some("CronJob") => &self.object["spec"]["jobTemplate"]["spec"]["template"],
            _ => &self.object["spec"]["template"],
        }
    }

    pub(super) fn containers(&self) -> impl Iterator<Item = &Value> {
        let spec = &self.pod()["spec"];
        items(&spec["initContainers"]).iter().chain(items(&spec["containers"]))
    }

    /// Whether its pods ask for a sidecar.
    pub(super) fn is_app(&self) -> bool {
        Annotations::are_enabled(self.pod())
    }

    /// The value of the pods' annotation `dapr.io/NAME`.
    pub(super) fn annotation(&self, name: &str) -> Option<&str> {
        let value = self.pod()["metadata"]["annotations"][format!("dapr.io/{name}")].as_str()?;
        Some(value.trim()).filter(|value| !value.is_empty())
    }

    pub(super) fn app_id(&self) -> &str {
        self.annotation("app-id").unwrap_or_else(|| api::name(&self.object))
    }

    /// The label of the Configuration that it names.
    pub(super) fn configuration(&self) -> Option<String> {
        self.annotation("config").map(|name| format!("configuration/{name}"))
    }

    fn has_finished(&self) -> bool {
        let status = &self.object["status"];
        status["completionTime"].is_string()
            || matches!(status["phase"].as_str(), Some("Succeeded" | "Failed"))
    }
}

impl Document {
    fn new(object: &Value) -> Self {
        let label = label(&object["kind"], api::name(object));
        let value = document(object);
        let (mut resources, issues) =
            outrigger_resources::parse(Path::new(&label), value.to_string().as_bytes());
        Self { label, value, resource: resources.pop(), issues }
    }

    pub(super) fn body(&self) -> Option<&Body> {
        self.resource.as_ref().map(|resource| &resource.body)
    }

    pub(super) fn component(&self) -> Option<&Component> {
        match self.body()? {
            Body::Component(component) => Some(component),
            _ => None,
        }
    }
}

fn label(kind: &Value, name: &str) -> String {
    format!("{}/{name}", kind.as_str().unwrap_or_default().to_lowercase())
}
