//! The status of a resource, from its standing and its tally.

use super::{
    packed::unpack,
    tally::Tally,
    tracked::{Standing, Unresolved},
};
use crate::status::{Condition, conditions};
use outrigger_kernel::Wall;
use serde_json::{Value, json};

/// Whether the current generation of a resource is in force.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Readiness {
    /// In all its sidecars, if it has any.
    Loaded,
    /// Not yet, and nothing is wrong with it.
    Pending(String),
    Failed {
        reason: &'static str,
        message: String,
    },
}

/// What a status depends on besides the generation's own content.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Summary {
    pub(super) generation: i64,
    pub(super) tally: Tally,
    /// The reason and the message of a reference that leads nowhere.
    unresolved: Option<(&'static str, String)>,
    pub(super) readiness: Readiness,
}

impl Summary {
    pub(super) fn new(
        standing: &Standing,
        tally: Tally,
        has_component: impl Fn(&str) -> bool,
    ) -> Self {
        let current = &standing.current;
        let unresolved = match (&standing.unresolved, &current.needed_component) {
            (Some(why), _) => Some(("SecretNotResolved", why.to_string())),
            (None, Some(name)) if !has_component(name) => {
                Some(("ComponentNotFound", format!("the Component {name} does not exist")))
            }
            (None, _) => None,
        };
        let failed =
            |reason, message: &String| Readiness::Failed { reason, message: message.clone() };

        // If a sidecar has loaded it, a pluggable component offers the type.
        let is_plugged = tally.loaded > 0 && is_offered(standing);
        let readiness = if let Some(error) = current.errors.first() {
            failed("Invalid", error)
        } else if !is_plugged && let Some(why) = &current.unsupported {
            failed("UnsupportedType", why)
        } else if let Some(why @ Unresolved::Pending(_)) = &standing.unresolved {
            Readiness::Pending(why.to_string())
        } else if let Some((reason, why)) = &unresolved {
            failed(*reason, why)
        } else if let Some(why) = &tally.refusal {
            failed("NotLoaded", why)
        } else if tally.loaded < tally.total {
            Readiness::Pending(
                tally.wait.clone().unwrap_or_else(|| "sidecars are loading it".to_owned()),
            )
        } else {
            Readiness::Loaded
        };
        Self { generation: current.generation, tally, unresolved, readiness }
    }

    /// The fields of the status. One that is null is to be removed.
    pub(super) fn status(&self, standing: &Standing, now: Wall) -> Value {
        let current = &standing.current;
        let count = if is_offered(standing) { self.tally.loaded } else { 0 };
        let loaded = format!("{count}/{}", self.tally.total);
        let accepted = if current.is_accepted() {
            Condition::new("Accepted", true, "Accepted", current.warnings.join("\n"))
        } else {
            Condition::new("Accepted", false, "Invalid", current.errors.join("\n"))
        };
        let resolved = match &self.unresolved {
            Some((reason, message)) => {
                Condition::new("ResolvedRefs", false, *reason, message.clone())
            }
            None if current.is_accepted() => {
                Condition::new("ResolvedRefs", true, "ResolvedRefs", String::new())
            }
            None => Condition::new("ResolvedRefs", false, "Invalid", String::new()),
        };

        let (ready, error) = match &self.readiness {
            Readiness::Loaded => {
                (Condition::new("Ready", true, "Loaded", format!("{loaded} loaded")), None)
            }
            Readiness::Pending(why) => {
                (Condition::new("Ready", false, "Pending", why.clone()), self.tally.wait.as_ref())
            }
            Readiness::Failed { reason, message } => {
                (Condition::new("Ready", false, *reason, message.clone()), Some(message))
            }
        };

        let previous = &unpack(&standing.object)["status"]["conditions"];
        json!({
            "observedGeneration": self.generation,
            "loaded": loaded,
            "error": error,
            "conditions": conditions(&[accepted, resolved, ready], previous, self.generation, now),
        })
    }
}

/// Whether the tally is about the current generation.
fn is_offered(standing: &Standing) -> bool {
    standing.newest.as_ref().is_some_and(|newest| newest.generation == standing.current.generation)
}
