//! Reasons and conditions, and statuses that leave the entries of other controllers as they are.

use super::{CONTROLLER, Change, Planner};
use crate::{
    api::items,
    document::document,
    gateways::{
        cluster::{Key, members, text},
        compiler::Mistake,
    },
    status::{Condition, conditions},
};
use serde_json::{Value, json};

/// The types of conditions that this controller sets and removes.
const OWN_CONDITIONS: [&str; 6] =
    ["Accepted", "Conflicted", "PartiallyInvalid", "Programmed", "Ready", "ResolvedRefs"];
/// Messages quote what users have written.
const MESSAGE_CHARS_MAX: usize = 1_000;

/// The reasons of the Gateway API, as it spells them. `FileNotFound` is ours.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Reason {
    AddressNotAssigned,
    BackendNotFound,
    FileNotFound,
    Invalid,
    InvalidCACertificateKind,
    InvalidCACertificateRef,
    InvalidCertificateRef,
    InvalidKind,
    InvalidParameters,
    InvalidRouteKinds,
    ListenersNotValid,
    NoMatchingListenerHostname,
    NoMatchingParent,
    NoResources,
    NoValidCACertificate,
    NotAllowedByListeners,
    Pending,
    PortUnavailable,
    ProtocolConflict,
    RefNotPermitted,
    UnsupportedAddress,
    UnsupportedProtocol,
    UnsupportedValue,
}

impl Reason {
    pub(super) fn because(self, message: impl AsRef<str>) -> Refusal {
        Refusal {
            reason: self,
            message: message.as_ref().chars().take(MESSAGE_CHARS_MAX).collect(),
        }
    }
}

/// Why something is not in force.
#[derive(Clone, Debug, thiserror::Error)]
#[error("{message}")]
pub(super) struct Refusal {
    pub(super) reason: Reason,
    pub(super) message: String,
}

impl Refusal {
    pub(super) fn note_last_good(&mut self) {
        self.message.push_str("; the last good version stays in force");
    }

    pub(super) fn as_condition(&self, kind: &'static str, holds: bool) -> Condition {
        Condition::new(kind, holds, format!("{:?}", self.reason), self.message.clone())
    }
}

impl From<Mistake> for Refusal {
    fn from(mistake: Mistake) -> Self {
        Reason::UnsupportedValue.because(mistake.to_string())
    }
}

/// A condition that holds unless there is a refusal.
pub(super) fn condition(kind: &'static str, refusal: Option<&Refusal>) -> Condition {
    refusal.map_or_else(
        || Condition::new(kind, true, kind, ""),
        |refusal| refusal.as_condition(kind, false),
    )
}

impl Planner<'_> {
    /// The new conditions of `part`, which is the status of `object` or an entry in it.
    pub(super) fn conditions(&self, wanted: &[Condition], object: &Value, part: &Value) -> Value {
        let previous = &part["conditions"];
        let generation = object["metadata"]["generation"].as_i64().unwrap_or_default();
        let ours = conditions(wanted, previous, generation, self.cluster.now);
        let is_own = |condition: &Value| OWN_CONDITIONS.contains(&text(&condition["type"]));
        replace_own(previous, items(&ours), is_own)
    }

    /// Writes the fields of `status` unless `object` has them.
    pub(super) fn set_status(&mut self, key: &Key, object: &Value, status: &Value) {
        if members(status).any(|(field, value)| object["status"][field] != *value) {
            let version = &object["metadata"]["resourceVersion"];
            let patch = json!({"metadata": {"resourceVersion": version}, "status": status});
            self.write(key, Change::Status(patch));
        }
    }

    pub(super) fn report_routes(&mut self) {
        let cluster = self.cluster;
        for (key, route) in cluster.routes() {
            if self.valid_routes.get(key) == Some(&true) {
                self.keep_as_last_good(key, route, document(route));
            }

            let previous = &route["status"]["parents"];
            let is_own = |entry: &Value| entry["controllerName"] == CONTROLLER;
            let mut ours = Vec::new();
            for (index, wanted) in self.parents.get(key).into_iter().flatten() {
                let parent = &route["spec"]["parentRefs"][*index];
                let before = items(previous)
                    .iter()
                    .find(|entry| is_own(entry) && entry["parentRef"] == *parent);
                let conditions = self.conditions(wanted, route, before.unwrap_or(&Value::Null));
                ours.push(json!({"parentRef": parent, "controllerName": CONTROLLER, "conditions": conditions}));
            }
            self.set_status(key, route, &json!({"parents": replace_own(previous, &ours, is_own)}));
        }
    }
}

/// The list `previous` with `ours` in place of our entries. If those are the same, so is the order: two controllers that each moved
/// their entries to the end would never stop.
fn replace_own(previous: &Value, ours: &[Value], is_own: impl Fn(&Value) -> bool) -> Value {
    let (before, others): (Vec<_>, Vec<_>) =
        items(previous).iter().partition(|entry| is_own(entry));
    if before.len() == ours.len() && ours.iter().all(|entry| before.contains(&entry)) {
        return previous.clone();
    }
    others.into_iter().chain(ours).cloned().collect()
}
