//! Reads and judges the resources that a pod chooses from its [feed](crate::feed).
//!
//! `start.rs` makes the first choice, and `reload/fed.rs` the later ones. The planner keeps the choices of an app's pods from leaving
//! data behind, and the running pods are [asked](crate::siblings) what the store cannot tell it.

pub(crate) mod start;

use crate::{
    Node,
    components::DENIED,
    feed::{Feed, Rejection, SAGA, Selection, component_key},
    resources::{self, Loaded},
};
use outrigger_changes::{Occasion, Plan, Rule};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kubernetes::feed::key;
use outrigger_resources::{Configuration, Issue, Severity};
use outrigger_server::Components;
use outrigger_settings::app::AppSettings;
use std::sync::Arc;

/// The staged resources, read and checked.
pub(crate) struct Staged {
    pub(crate) loaded: Arc<Loaded>,
    pub(crate) configuration: Configuration,
    /// The warnings about the configuration.
    pub(crate) issues: Vec<Issue>,
}

/// Makes `selection` what the node reads.
pub(crate) fn stage(feed: &Feed, node: &Node, selection: &Selection) -> Result<(), Failure> {
    feed.stage(selection)?;
    node.resources.clear();
    Ok(())
}

/// Stages and reads `selection`. Fails with the first error, so that one resource can be blamed.
pub(crate) fn read(
    feed: &Feed,
    node: &Node,
    app: &AppSettings,
    selection: &Selection,
) -> Result<Staged, Failure> {
    for name in &feed.settings.configurations {
        if !selection.contains_key(&key("Configuration", name)) {
            return Err(Failure::new(
                "OUTR-0016",
                Exit::NotFound,
                format!("the Configuration {name} does not exist"),
            ));
        }
    }
    stage(feed, node, selection)?;

    let loaded = node.resources.read(&app.resources);
    let of_check = node.check_before_reload();
    if let Some(error) =
        loaded.issues.iter().chain(&of_check).find(|issue| issue.severity == Severity::Error)
    {
        return Err(error.into());
    }

    let (configuration, issues) = resources::configuration(node, app)?;
    node.check_resolution_of_pod(&configuration)?;
    Ok(Staged { loaded, configuration, issues })
}

/// Why a pod must not follow `plan` on this `occasion`, if it must not.
pub(crate) fn objection(
    feed: &Feed,
    app_id: &str,
    plan: &Plan,
    occasion: Occasion,
) -> Option<Rejection> {
    let step = plan.admit(app_id, occasion).err()?;
    let at_fault = match step.rule {
        Rule::SagaRenamed => None,
        Rule::HalfRenamed if step.subject.is_empty() => None,
        Rule::HalfRenamed => Some(key(SAGA, &step.subject)),
        _ => Some(component_key(&step.subject)),
    };
    Some(Rejection { key: at_fault, ..feed.rejection(step.failure(occasion)) })
}

/// The components that are left out although the configuration allows them, each with the reason.
pub(crate) fn left_out(components: &Components) -> impl Iterator<Item = Rejection> {
    let unwanted = components.left_out.iter().filter(|(_, why)| *why != DENIED);
    unwanted.map(|((kind, name), why)| {
        Rejection::of(&component_key(name), format!("{name} ({kind}) is left out: {why}"))
    })
}
