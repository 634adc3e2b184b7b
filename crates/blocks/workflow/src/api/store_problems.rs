//! What `outrigger doctor` and the gauges say about the stores of workflows.

use crate::{partitions::StoresStatus, workflows::Workflows};
use futures_util::future::try_join_all;
use outrigger_kernel::StorageName;
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    metrics::{Declared, Sample},
    problems::{Apps, ListedProblem, Severity, command_line},
};
use std::collections::BTreeSet;

pub(super) const PARTITIONS: Declared = Declared {
    name: "outrigger_workflow_store_partitions",
    kind: "gauge",
    labels: &["app_id", "store"],
    help: "Partitions of an app's workflows in each of its stores",
};
pub(super) const UP: Declared = Declared {
    name: "outrigger_workflow_store_up",
    kind: "gauge",
    labels: &["app_id", "store"],
    help: "1 if a store of an app's workflows responds and is the right one, otherwise 0",
};
pub(super) const TO_MOVE: Declared = Declared {
    name: "outrigger_workflow_partitions_to_move",
    kind: "gauge",
    labels: &["app_id"],
    help: "Partitions of an app's workflows that are still to move, after a store was added or drained",
};

/// Those of `apps` that have stores, each with their status. `workflows` are those of any app.
async fn statuses(
    workflows: &Workflows,
    apps: &Apps,
) -> Result<Vec<(StorageName, StoresStatus)>, StoreFault> {
    let directory = workflows.hub().directory();
    let mut mapped = directory.mapped_apps().await?;
    mapped.retain(|app| apps.contains(app));
    let statuses =
        try_join_all(Vec::from_iter(mapped.iter().map(|app| directory.status(app)))).await?;
    Ok(mapped.into_iter().zip(statuses.into_iter().map(Option::unwrap_or_default)).collect())
}

/// The stores of `apps` that cannot be used. Those in `running` have a runtime.
pub(crate) async fn problems(
    workflows: &Workflows,
    apps: &Apps,
    running: &BTreeSet<String>,
) -> Result<Vec<ListedProblem>, StoreFault> {
    let mut problems = Vec::new();
    for (app, status) in statuses(workflows, apps).await? {
        let next = || command_line("workflow stores", &[], Some(&app));
        // Only the runtimes of an app have the addresses of its stores.
        if !running.contains(app.as_str()) {
            let what = "the workflow stores cannot be reached, since no runtime of the app runs";
            problems.push(
                ListedProblem::new(Severity::Warning, "workflow-store-down", &app, what)
                    .next("start the app"),
            );
            continue;
        }

        for store in &status.stores {
            let Some(failure) = &store.failure else { continue };
            let what = match store.partitions {
                0 => format!(
                    "the workflow store {} cannot be used, so no instances move",
                    store.name
                ),
                count => format!(
                    "the workflow store {} cannot be used, so the instances of {count} partitions wait",
                    store.name
                ),
            };
            let problem = ListedProblem::new(Severity::Error, "workflow-store-down", &app, &what);
            problems.push(problem.cause(failure.clone()).next(next()));
        }
        if status.to_move > 0 {
            let what = format!("{} partitions of workflows are still to move", status.to_move);
            let problem =
                ListedProblem::new(Severity::Warning, "workflow-partitions-moving", &app, &what);
            problems.push(problem.cause("a store was added or drained").next(next()));
        }
    }
    Ok(problems)
}

/// Only for the apps in `running`, since nothing is known about the stores of the others.
pub(crate) async fn gauges(
    workflows: &Workflows,
    apps: &Apps,
    running: &BTreeSet<String>,
) -> Result<Vec<Sample>, StoreFault> {
    let mut samples = Vec::new();
    for (app, status) in statuses(workflows, apps).await? {
        if !running.contains(app.as_str()) {
            continue;
        }
        samples.push(Sample {
            gauge: &TO_MOVE,
            labels: vec![app.to_string()],
            value: status.to_move as f64,
        });
        for store in status.stores {
            let labels = vec![app.to_string(), store.name];
            samples.push(Sample {
                gauge: &PARTITIONS,
                labels: labels.clone(),
                value: store.partitions as f64,
            });
            samples.push(Sample {
                gauge: &UP,
                labels,
                value: f64::from(u8::from(store.failure.is_none())),
            });
        }
    }
    Ok(samples)
}
