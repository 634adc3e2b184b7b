//! What the webhook would say about each workload's pods, and what holds for the namespace as a whole.

use super::{
    CHANGES, Finding, UNREADABLE,
    inventory::{Inventory, Workload},
};
use crate::cli::k8s::{annotations::Annotations, webhook};
use outrigger_controller::api::{self, items};
use outrigger_kubernetes::names::RESOURCES_VOLUME;
use outrigger_resources::{Origin, Severity, codes};
use std::path::Path;

pub(super) fn findings(inventory: &Inventory) -> Vec<Finding> {
    let mut findings = of_namespace(inventory);
    for workload in &inventory.workloads {
        let volumes = items(&workload.pod()["spec"]["volumes"]);
        if volumes.iter().any(|volume| volume["name"] == RESOURCES_VOLUME) {
            let message = "it runs Outrigger without the controller, so the store would refuse the controller's sidecars here";
            let remedy =
                "Stop it, and move the namespace's data with `outrigger namespace create`.";
            findings.push(
                Finding::new(Severity::Warning, CHANGES, &workload.label, message).remedy(remedy),
            );
        } else if workload.is_app() {
            findings.extend(of_app(inventory, workload));
        } else {
            findings.extend(without_injection(workload));
        }
    }
    findings
}

fn of_namespace(inventory: &Inventory) -> Vec<Finding> {
    let label = inventory.label();
    let gaps = inventory.gaps.iter();
    let mut findings =
        Vec::from_iter(gaps.map(|gap| Finding::new(Severity::Warning, UNREADABLE, &label, gap)));
    let note = |message: &str| Finding::new(Severity::Note, CHANGES, &label, message);
    let ids = inventory.app_ids();
    if ids.is_empty() {
        findings.push(Finding {
            severity: Severity::Warning,
            ..note("no pod has the annotation dapr.io/enabled")
        });
        return findings;
    }

    if ids.len() > 1 {
        let message = format!("these apps move together: {}", ids.join(", "));
        findings.push(
            note(&message).remedy("The sidecars of Dapr and Outrigger cannot call each other."),
        );
    }

    let remedy = "The check cannot see whether there are any. Let workflows finish, and create reminders and jobs again.";
    findings.push(note("workflows, reminders and jobs stay with Dapr").remedy(remedy));
    findings
}

fn of_app(inventory: &Inventory, app: &Workload) -> Vec<Finding> {
    // Other pods get their names only after admission.
    let has_name = matches!(app.object["kind"].as_str(), Some("Pod" | "StatefulSet"));
    let name = if has_name { api::name(&app.object) } else { "" };
    let warning =
        |message: String| Finding::new(Severity::Warning, codes::NO_EFFECT.id, &app.label, message);
    let mut findings = match webhook::preview(app.pod(), name, &inventory.components) {
        Ok(warnings) => Vec::from_iter(warnings.into_iter().map(warning)),
        Err(failure) => vec![failure.into_issue(&Origin::file(Path::new(&app.label))).into()],
    };
    if let Some(configuration) = app.configuration()
        && inventory.document(&configuration).is_none()
    {
        let message = format!("its pods would wait for {configuration}, which does not exist");
        let finding = Finding::new(Severity::Error, codes::UNKNOWN_TARGET.id, &app.label, message);
        findings.push(finding.remedy("Create it, or remove dapr.io/config."));
    }
    findings
}

fn without_injection(workload: &Workload) -> Option<Finding> {
    let warning =
        |code, message: &str| Finding::new(Severity::Warning, code, &workload.label, message);
    if Annotations::are_enabled(&workload.object) {
        let finding = warning(codes::NO_EFFECT.id, "dapr.io/enabled has no effect here");
        return Some(finding.remedy("It belongs in the annotations of the pod template."));
    }
    let mut images = workload.containers().filter_map(|container| container["image"].as_str());
    images.any(webhook::is_image_of_dapr).then(|| {
        warning(CHANGES, "it runs Dapr without injection, so it stays with Dapr")
            .remedy("To move its app, give the app's pods the annotation dapr.io/enabled.")
    })
}
