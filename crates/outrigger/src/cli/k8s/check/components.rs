//! The components that Outrigger does not serve, and the data that a moved app would not find.

use super::{
    CHANGES, Finding,
    inventory::{Inventory, Workload},
};
use outrigger_node::check::unsupported_type;
use outrigger_resources::{Component, Severity, spellings, type_catalog};
use outrigger_state::KeyPrefix;

const UNSUPPORTED: &str = "OUTR-0012";

pub(super) fn findings(inventory: &Inventory) -> Vec<Finding> {
    let mut findings = Vec::new();
    for document in &inventory.documents {
        let Some(component) = document.component() else { continue };
        findings.extend(unsupported(inventory, &document.label, component));
        findings.extend(changed_names(&document.label, component));
        findings.extend(left_behind(&document.label, component));
    }
    findings
}

/// How bad it is that `component` cannot be loaded.
pub(super) fn severity_of_loss(inventory: &Inventory, component: &Component) -> Severity {
    // A namespace without any app has yet to get them.
    let is_unused =
        inventory.users_of(&component.head).is_empty() && inventory.apps().next().is_some();
    if is_unused || component.ignore_errors == Some(true) {
        Severity::Warning
    } else {
        Severity::Error
    }
}

/// Whether a container in each of its pods may offer the type of `component`. Only a running container can tell.
pub(super) fn may_be_plugged(inventory: &Inventory, component: &Component) -> bool {
    let has_plugins = |app: &&Workload| {
        app.annotation("pluggable-components").is_some()
            || app
                .annotation("inject-pluggable-components")
                .is_some_and(|text| spellings::switch(text) == Ok(true))
    };
    let users = inventory.users_of(&component.head);
    !users.is_empty() && users.iter().all(has_plugins)
}

fn unsupported(inventory: &Inventory, label: &str, component: &Component) -> Option<Finding> {
    unsupported_type(component)?;
    let type_name = &component.type_name;
    if may_be_plugged(inventory, component) {
        // Dapr itself serves the types of its catalogue, so the containers are probably there for another one.
        let is_of_dapr = type_catalog::find(type_name).is_some();
        let severity = if is_of_dapr { Severity::Warning } else { Severity::Note };
        let finding = Finding::new(
            severity,
            UNSUPPORTED,
            label,
            format!("the type {type_name} is not built in"),
        );
        return Some(finding.remedy("Make sure that a pluggable component of each pod offers it."));
    }

    let message = format!("the type {type_name} is not supported");
    let finding = Finding::new(severity_of_loss(inventory, component), UNSUPPORTED, label, message);
    Some(finding.remedy("Change to a supported type, or run it as a pluggable component. To go without it, set spec.ignoreErrors."))
}

/// Where the names in an external system would not be those that Dapr has used.
fn changed_names(label: &str, component: &Component) -> Vec<Finding> {
    let error = |message: String| Finding::new(Severity::Error, CHANGES, label, message);
    let mut findings = Vec::new();
    let written = component.literal("keyPrefix");
    let prefix = KeyPrefix::parse(written).unwrap_or_default();
    if matches!(prefix, KeyPrefix::Literal(_))
        && component.block() == "state"
        && written.is_some_and(|prefix| {
            prefix.replace("{appID}", "").replace("{podName}", "").contains(char::is_uppercase)
        })
    {
        let message = "its keys would not be found, because Dapr stores the keyPrefix in lowercase";
        findings.push(error(message.to_owned()).remedy("Write the keyPrefix in lowercase."));
    }

    // Without the entry, the controller's sidecars use Dapr's names. Dapr ignores the entry.
    let Some(is_scoped) = switch(component, "namespaceScoped") else { return findings };
    let mut values = component.metadata.iter().filter_map(|entry| component.literal(&entry.name));
    let names_namespace = values.any(|value| value.contains("{namespace}"));
    let renamed = match component.block() {
        "state" if is_scoped && hosts_actors(component) => "actors",
        "lock" if is_scoped && prefix == KeyPrefix::Namespace => "locks",
        "pubsub" if is_scoped != names_namespace => "topics",
        _ => return findings,
    };

    let message = format!("namespaceScoped gives its {renamed} other names than Dapr has used");
    findings.push(error(message).remedy("Remove namespaceScoped."));
    findings
}

fn left_behind(label: &str, component: &Component) -> Vec<Finding> {
    let mut findings = Vec::new();
    let mut add = |severity, message: &str, remedy: &str| {
        findings.push(Finding::new(severity, CHANGES, label, message).remedy(remedy));
    };
    if hosts_actors(component) {
        add(
            Severity::Warning,
            "the state of actors carries over, but workflows and reminders stay with Dapr",
            "Let workflows finish. Stop all of Dapr's pods before the first moved pod starts, or both activate the same actors. Then create the reminders again.",
        );
    }

    if component.entry("outboxPublishPubsub").is_some() {
        add(
            Severity::Warning,
            "events that wait in Dapr's outbox would not be published",
            "Stop writes, and let Dapr publish the events before the move.",
        );
    }

    if component.type_name == "state.sqlite" && switch(component, "embedded") != Some(true) {
        add(
            Severity::Error,
            "Outrigger does not read the file of state.sqlite",
            "Copy the values through the state API. Add the entry embedded: \"true\" to begin empty.",
        );
    }

    if component
        .literal("consumerGroupRebalanceStrategy")
        .is_some_and(|strategy| strategy.eq_ignore_ascii_case("sticky"))
    {
        add(
            Severity::Warning,
            "Dapr and Outrigger cannot share a Kafka group with the strategy sticky",
            "Stop all of the group's members under Dapr before the first moved pod starts.",
        );
    }
    findings
}

fn hosts_actors(component: &Component) -> bool {
    switch(component, "actorStateStore") == Some(true)
}

fn switch(component: &Component, name: &str) -> Option<bool> {
    spellings::switch(component.literal(name)?).ok()
}
