//! Keeps the objects of a Gateway as they are wanted. What others have added to them stays, and an object that the Gateway does not
//! own is never written.

use super::{
    Change, Planner, Write,
    model::Gateway,
    status::{Reason, Refusal},
};
use crate::{
    api::{DEPLOYMENT, Kind, SERVICE, items},
    gateway_marks::OWN_LABEL,
    gateways::cluster::{BUDGET, Key, members, text},
};
use serde_json::Value;

/// The annotation with what was wanted the last time. It tells which fields to remove.
const APPLIED: &str = "outrigger.dev/applied";
const KINDS: [Kind; 3] = [DEPLOYMENT, SERVICE, BUDGET];
/// Set only at creation, so that `kubectl scale` and autoscalers work.
const FIRST_REPLICAS: u32 = 2;

fn key_of(gateway: &Gateway<'_>, kind: Kind) -> Key {
    Key::new(kind, &gateway.key.namespace, &gateway.id)
}

impl<'a> Planner<'a> {
    pub(super) fn owned(&self, gateway: &Gateway<'_>, kind: Kind) -> Option<&'a Value> {
        let object = self.cluster.get(&key_of(gateway, kind))?;
        let metadata = &object["metadata"];
        let uid = &gateway.object["metadata"]["uid"];
        // Another controller's objects for the same Gateway have that owner too.
        let is_ours = metadata["labels"][OWN_LABEL].is_string()
            || metadata["annotations"][APPLIED].is_string();
        (is_ours && items(&metadata["ownerReferences"]).iter().any(|owner| owner["uid"] == *uid))
            .then_some(object)
    }

    /// For a Gateway that has moved to another controller. When one is deleted, Kubernetes does this.
    pub(super) fn delete_owned(&mut self, gateway: &Gateway<'_>) {
        for kind in KINDS {
            if let Some(object) = self.owned(gateway, kind) {
                self.write(&key_of(gateway, kind), Change::Delete(object.clone()));
            }
        }
    }

    pub(super) fn maintain(
        &mut self,
        gateway: &Gateway<'_>,
        objects: Vec<(Kind, Value)>,
    ) -> Result<(), Refusal> {
        if !gateway.object["metadata"]["deletionTimestamp"].is_null() {
            return Ok(());
        }
        for kind in KINDS {
            let key = key_of(gateway, kind);
            if self.cluster.get(&key).is_some() && self.owned(gateway, kind).is_none() {
                let why = format!(
                    "{key} exists and does not belong to this Gateway: delete it, or rename the Gateway"
                );
                return Err(Reason::NoResources.because(why));
            }
        }

        for (kind, wanted) in objects {
            if let Some(change) = change(kind, wanted, self.owned(gateway, kind)) {
                self.plan.writes.push(Write {
                    key: key_of(gateway, kind),
                    change,
                    owner: Some(gateway.object.clone()),
                });
            }
        }
        Ok(())
    }
}

fn change(kind: Kind, mut wanted: Value, existing: Option<&Value>) -> Option<Change> {
    let mut applied = wanted.clone();
    // Its removal would scale to one pod.
    applied["spec"].as_object_mut()?.remove("replicas");
    wanted["metadata"]["annotations"][APPLIED] = applied.to_string().into();

    let Some(existing) = existing else {
        if kind == DEPLOYMENT && wanted["spec"]["replicas"].is_null() {
            wanted["spec"]["replicas"] = FIRST_REPLICAS.into();
        }
        return Some(Change::Create(wanted));
    };
    if contains(existing, &wanted) {
        return None;
    }

    let before = text(&existing["metadata"]["annotations"][APPLIED]);
    add_removals(&mut wanted, &serde_json::from_str(before).unwrap_or_default());
    wanted["metadata"]["resourceVersion"] = existing["metadata"]["resourceVersion"].clone();
    Some(Change::Patch(wanted))
}

/// Whether `existing` has all of `wanted`. The API server adds defaults, and drops what is empty.
fn contains(existing: &Value, wanted: &Value) -> bool {
    match wanted {
        // It also rewrites quantities, as 1000m to 1. A change of the wanted ones shows in the annotation.
        Value::Object(fields) => fields
            .iter()
            .all(|(name, value)| name == "resources" || contains(&existing[name], value)),
        Value::Array(wanted_items) => wanted_items
            .iter()
            .all(|item| items(existing).iter().any(|other| contains(other, item))),
        _ => existing == wanted || existing.is_null() && wanted.as_str() == Some(""),
    }
}

/// Adds a null for each field of `before` that `patch` lacks.
fn add_removals(patch: &mut Value, before: &Value) {
    let Some(patch) = patch.as_object_mut() else { return };
    for (name, value) in members(before) {
        add_removals(patch.entry(name).or_insert(Value::Null), value);
    }
}
