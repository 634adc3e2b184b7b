//! `outrigger workflow list`, `count`, `failures` and `export`: the instances that match a search.

use super::{
    check::recording,
    conventions::{COMPONENT, what},
    filter::{Pages, Search, warn},
};
use crate::api::{
    functions::{GetWorkflowTurns, WorkflowTurns},
    http::{GetWorkflow, GetWorkflowHistory},
    messages::{ListedWorkflow, WorkflowFailure, WorkflowHistory, WorkflowStatus},
    parameters::AppQuery,
    search::{CountWorkflows, Filtered, ListWorkflowFailures},
};
use futures_util::{StreamExt, stream};
use http::StatusCode;
use outrigger_command::{
    Context, ProgramName,
    client::Client,
    failure::Failure,
    output::{self, Column, OutputFormat},
    target::{ClientArgs, TargetArgs},
};
use outrigger_resources::json::Json;
use outrigger_server::http::{
    Operation,
    answer::{self, Decode},
};

/// How many instances `list` prints without `--limit`.
const DEFAULT_LIMIT: u32 = 100;

/// The last column is left out if no instance has an error.
const INSTANCES: [Column; 6] = [
    Column("INSTANCE", "instanceID"),
    Column("WORKFLOW", "workflowName"),
    Column("STATUS", "runtimeStatus"),
    Column("CREATED", "createdAt"),
    Column("UPDATED", "lastUpdatedAt"),
    Column("ERROR", "error"),
];

const GROUPS: [Column; 8] = [
    Column("CAUSE", "cause"),
    Column("COUNT", "count"),
    Column("WORKFLOW", "workflowName"),
    Column("STATUS", "runtimeStatus"),
    Column("FIRST", "firstAt"),
    Column("LAST", "lastAt"),
    Column("SAMPLE", "sampleID"),
    Column("ERROR", "error"),
];

/// `row` with its error as one line, for a table.
fn with_error(row: &impl serde::Serialize, error: Option<&WorkflowFailure>) -> serde_json::Value {
    let mut row = serde_json::to_value(row).unwrap_or_default();
    row["error"] = error.map(ToString::to_string).into();
    row
}

pub(super) async fn list(
    client_args: &ClientArgs,
    context: &Context,
    search: &Search,
    limit: Option<u32>,
) -> Result<(), Failure> {
    let client = &client_args.runtime.client(context)?;
    let format = client_args.output.format();
    let limit = match limit {
        Some(limit) => limit,
        // Dapr's CLI lists all, and its scripts rely on that.
        None if context.name == ProgramName::Dapr => u32::MAX,
        None => DEFAULT_LIMIT,
    } as usize;

    let mut pages = Pages::new(search, "newest")?.accepting_gaps();
    let mut found = Vec::new();
    while pages.has_more() && found.len() < limit {
        found.extend(pages.next(client, limit - found.len()).await?);
    }

    let has_errors = found.iter().any(|instance| instance.error.is_some());
    if format == OutputFormat::Table && has_errors {
        let rows = found.iter().map(|instance| with_error(instance, instance.error.as_ref()));
        output::rows(format, &INSTANCES, &Vec::from_iter(rows));
    } else {
        let [without_error @ .., _] = &INSTANCES;
        output::rows(format, without_error, &found);
    }

    if pages.has_more() {
        output::note("There are more instances: raise --limit, or select some, as with --status.");
    } else if found.is_empty() && !search.is_empty() {
        output::note("No instance matches.");
    }
    Ok(())
}

pub(super) async fn count(
    client_args: &ClientArgs,
    context: &Context,
    search: &Search,
) -> Result<(), Failure> {
    let client = &client_args.runtime.client(context)?;
    let format = client_args.output.format();
    let query = Filtered::new(search.conditions()?, AppQuery::default());
    let counted = CountWorkflows::call(client, []).query(&query).send("workflows").await?;
    output::done(format, &counted.count.to_string(), "count", &counted);
    warn(&counted.warnings);
    if !counted.is_complete && counted.unavailable_stores.is_empty() {
        output::note("There was no time to count all instances: select fewer, as with --since.");
    }
    Ok(())
}

pub(super) async fn failures(
    client_args: &ClientArgs,
    context: &Context,
    search: &Search,
) -> Result<(), Failure> {
    let client = &client_args.runtime.client(context)?;
    let format = client_args.output.format();
    let query = Filtered::new(search.by_time_of_failure().conditions()?, AppQuery::default());
    let found = ListWorkflowFailures::call(client, []).query(&query).send("workflows").await?;
    if format == OutputFormat::Table {
        let rows = found.groups.iter().map(|group| with_error(group, Some(&group.error)));
        output::rows(format, &GROUPS, &Vec::from_iter(rows));
    } else {
        output::rows(format, &GROUPS, &found.groups);
    }

    warn(&found.warnings);
    if !found.is_complete && found.unavailable_stores.is_empty() {
        output::note("Not all failures were counted: select fewer, as with --name.");
    } else if found.is_complete && found.groups.is_empty() {
        output::note("No instance that matches has an error.");
    }
    Ok(())
}

/// The timeout is for each request, since an export may take long.
pub(super) async fn export(
    runtime: &TargetArgs,
    context: &Context,
    search: &Search,
) -> Result<(), Failure> {
    const PAGE_SIZE: usize = 100;
    const READS_AT_ONCE: usize = 8;
    let client = runtime.client(context)?;
    let client = || client.within(runtime.port.timeout);
    let mut first_failure = None;
    let mut pages = Pages::new(search, "id")?;
    while pages.has_more() {
        let page = pages.next(&client(), PAGE_SIZE).await?;
        let lines = stream::iter(page).map(|listed| exported(client(), listed));
        let mut lines = lines.buffered(READS_AT_ONCE);
        while let Some(line) = lines.next().await {
            match line {
                Ok(Some(line)) => output::line(&line.to_string()),
                Ok(None) => {}
                // One history that cannot be read must not keep the others out of the export.
                Err(failure) => {
                    output::note(&format!("left out: {}", failure.what()));
                    first_failure.get_or_insert(failure);
                }
            }
        }
    }
    first_failure.map_or(Ok(()), Err)
}

/// `None` if the instance has been purged meanwhile.
async fn exported(client: Client, listed: ListedWorkflow) -> Result<Option<Json>, Failure> {
    let ListedWorkflow { id, tags, .. } = listed;
    // First, so that an instance which ends meanwhile is not exported as open without one.
    let recording = recording(&client, &id).await?;
    let instance = GetWorkflow::call(&client, [COMPONENT, &id]).response().await?;
    let history = GetWorkflowHistory::call(&client, [COMPONENT, &id]).response().await?;
    if history.status == StatusCode::NOT_FOUND {
        return Ok(None);
    }

    let instance = answer::Json::<WorkflowStatus>::decode(instance, &what(&id))?;
    let history = answer::Json::<WorkflowHistory>::decode(history, &what(&id))?;
    let exported = Json::of(&instance).with("tags", Json::of(&tags));
    let exported = exported.with("recording", Json::of(&recording));
    let exported = exported.with("history", Json::of(&history.events));

    // Only durable functions have them, and a runtime before 0.5 lacks the route.
    let turns = GetWorkflowTurns::call(&client, [COMPONENT, &id]).response().await?;
    if turns.status.is_client_error() {
        return Ok(Some(exported));
    }
    let turns = answer::Json::<WorkflowTurns>::decode(turns, &what(&id))?;
    Ok(Some(exported.with("turns", Json::of(&turns))))
}
