//! `outrigger namespace list` and `show`.

use super::Named;
use crate::cli::store::store_failed;
use outrigger_command::{
    Outcome,
    output::{self, Column, OutputFormat},
};
use outrigger_kernel::DEFAULT_NAMESPACE;
use outrigger_keyspace::Space;
use outrigger_namespaces::{
    api::NamespaceStatus,
    catalog,
    survey::{Extent, Survey, last_usage},
    tables::{Phase, Usage},
};
use outrigger_node::BLOCKS;
use serde_json::{Value, json};
use std::process::ExitCode;

const NAMESPACE: [Column; 5] = [
    Column("NAMESPACE", "name"),
    Column("STATE", "state"),
    Column("SIZE", "size"),
    Column("QUOTA", "quota"),
    Column("COMMITS/S", "maxCommitsPerSecond"),
];
const GRANT: [Column; 4] =
    [Column("GRANT", "name"), Column("KIND", "kind"), Column("FROM", "from"), Column("TO", "to")];
const DATASET: [Column; 5] = [
    Column("KIND", "kind"),
    Column("NAME", "name"),
    Column("APP", "app"),
    Column("ROWS", "rows"),
    Column("SIZE", "size"),
];
const ACTION: [Column; 4] = [
    Column("DATASET", "dataset"),
    Column("ROWS", "rows"),
    Column("SIZE", "size"),
    Column("ACTION", "action"),
];

/// Prints datasets with what is done to each.
pub(in crate::cli) fn show_actions<'a>(
    format: OutputFormat,
    datasets: impl Iterator<Item = (String, &'a Extent, &'a str)>,
) {
    let rows = datasets.map(|(name, extent, action)| with_size(json!({ "dataset": name, "rows": extent.rows, "bytes": extent.bytes, "action": action })));
    output::rows(format, &ACTION, &Vec::from_iter(rows));
}

fn with_size(mut row: Value) -> Value {
    row["size"] = row["bytes"].as_u64().map(output::size).into();
    row
}

fn summary(status: &NamespaceStatus) -> Value {
    with_size(json!({
        "name": status.name,
        "state": status.state,
        "bytes": status.bytes,
        "maxBytes": status.max_bytes,
        "quota": status.max_bytes.map(output::size),
        "maxCommitsPerSecond": status.max_commits_per_second,
    }))
}

pub(super) async fn list(store: &Space, format: OutputFormat) -> Outcome {
    let mut rows = Vec::new();
    for (name, namespace) in catalog::all(store).await.map_err(store_failed)? {
        let usage = match namespace.phase() {
            Phase::Isolated => last_usage(store, namespace.range).await.map_err(store_failed)?,
            Phase::Creating => Usage::default(),
            Phase::Shared | Phase::Deleted => continue,
        };
        rows.push(summary(&NamespaceStatus::new(&name, namespace, usage)));
    }
    output::rows(format, &NAMESPACE, &rows);
    Ok(ExitCode::SUCCESS)
}

pub(super) async fn one(Named { name, common }: &Named, store: &Space) -> Outcome {
    let namespace = catalog::get(store, name).await.map_err(store_failed)?;
    let range = namespace.usable_range(name)?;
    let survey = Survey::of(store, range, &BLOCKS).await.map_err(store_failed)?;
    if namespace.phase() == Phase::Shared {
        let is_known = name == DEFAULT_NAMESPACE
            || !namespace.grants.is_empty()
            || survey.apps().iter().any(|app| app.is_in(name));
        if !is_known {
            namespace.own_range(name)?;
        }
        output::note("this is the data of all namespaces that were never created");
    }

    let status = NamespaceStatus::new(
        name,
        namespace,
        survey.record(store, range).await.map_err(store_failed)?,
    );
    let format = common.output.format();
    if format != OutputFormat::Table {
        output::detail(format, "name", &status);
        return Ok(ExitCode::SUCCESS);
    }

    output::rows(format, &NAMESPACE, &[summary(&status)]);
    if !status.grants.is_empty() {
        output::line("");
        output::rows(format, &GRANT, &status.grants);
    }
    output::line("");
    output::rows(
        format,
        &DATASET,
        &Vec::from_iter(status.datasets.iter().map(|dataset| with_size(json!(dataset)))),
    );
    Ok(ExitCode::SUCCESS)
}
