//! `outrigger workflow list`, `count`, `failures` and `export`: the instances that match a search.

use super::{
    check::recording,
    common::{COMPONENT, by_name, tag, usage, what},
};
use crate::api::{
    http::{GetWorkflow, GetWorkflowHistory},
    messages::{ListedWorkflow, WorkflowHistory, WorkflowStatus},
    parameters::AppQuery,
    search::{
        CountWorkflows, FilterQuery, Filtered, ListWorkflowFailures, ListWorkflows, PageQuery,
    },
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

// The flags of a filter. A doc comment here would replace the help of the commands that flatten it.
#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Search {
    /// Only instances in this state, such as running, or in one of several, such as failed,stalled.
    #[arg(long, short = 's', alias = "filter-status", value_name = "STATE")]
    pub(super) status: Option<String>,
    /// Only instances of this workflow.
    #[arg(long, short = 'w', alias = "filter-name", value_name = "WORKFLOW")]
    pub(super) name: Option<String>,
    /// Only instances with this tag.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
    pub(super) tags: Vec<(String, String)>,
    /// Only instances created since this time: a timestamp, a date in UTC, or how long ago, such as 2h. For `failures`: failed since then.
    #[arg(long, short = 'm', alias = "filter-max-age", value_name = "TIME")]
    pub(super) since: Option<String>,
    /// Only instances created before this time. For `failures`: failed before then.
    #[arg(long, value_name = "TIME")]
    pub(super) until: Option<String>,
    /// Only instances with this custom status.
    #[arg(long, value_name = "TEXT")]
    pub(super) custom_status: Option<String>,
    /// Only instances that wait for this event, activity or child workflow.
    #[arg(long, value_name = "NAME")]
    pub(super) waiting_for: Option<String>,
    /// Only instances that have waited since this time, or longer.
    #[arg(long, value_name = "TIME")]
    pub(super) waiting_since: Option<String>,
    /// Only instances with an error of this type, such as KeyError.
    #[arg(long, value_name = "TYPE")]
    pub(super) error: Option<String>,
    /// Only instances whose error message contains this text.
    #[arg(long, value_name = "TEXT")]
    pub(super) error_text: Option<String>,
    /// Only instances whose error comes from this activity, child workflow or saga step.
    #[arg(long, value_name = "NAME")]
    pub(super) failed_step: Option<String>,
    /// Only instances with an error from this time or later.
    #[arg(long, value_name = "TIME")]
    pub(super) failed_since: Option<String>,
    /// Only instances with an error from before this time.
    #[arg(long, value_name = "TIME")]
    pub(super) failed_until: Option<String>,
    /// Only instances whose error has this cause, as `failures` prints it.
    #[arg(long, value_name = "ID")]
    pub(super) cause: Option<String>,
}

impl Search {
    /// The conditions, as a request has them. Fails if one would be lost.
    pub(super) fn conditions(&self) -> Result<FilterQuery, Failure> {
        let query = self.query();
        match self.tags.iter().find(|(name, value)| query.tags.0.get(name) != Some(value)) {
            Some((name, _)) => Err(usage(&format!("--tag {name} is given with two values")).help(
                "an instance must have all tags of a filter: run the command once for each value",
            )),
            None => Ok(query),
        }
    }

    fn query(&self) -> FilterQuery {
        FilterQuery {
            tags: by_name(&self.tags),
            status: self.status.clone().into(),
            name: self.name.clone().into(),
            since: self.since.clone().into(),
            until: self.until.clone().into(),
            custom_status: self.custom_status.clone().into(),
            waiting_for: self.waiting_for.clone().into(),
            waiting_since: self.waiting_since.clone().into(),
            error: self.error.clone().into(),
            error_text: self.error_text.clone().into(),
            failed_step: self.failed_step.clone().into(),
            failed_since: self.failed_since.clone().into(),
            failed_until: self.failed_until.clone().into(),
            cause: self.cause.clone().into(),
        }
    }

    /// The same with `--since` and `--until` as times of failure, unless those have flags of their own.
    fn by_time_of_failure(&self) -> Self {
        let mut search = self.clone();
        search.failed_since = search.failed_since.or_else(|| search.since.take());
        search.failed_until = search.failed_until.or_else(|| search.until.take());
        search
    }

    /// Whether no flag is given.
    pub(super) fn is_empty(&self) -> bool {
        self.query().text().is_empty()
    }

    /// Up to `limit` matches in `order` after the position `after`. Advances `after`, to `None` after the last page.
    pub(super) async fn page(
        &self,
        client: &Client,
        (order, after): (&str, &mut Option<String>),
        limit: usize,
    ) -> Result<Vec<ListedWorkflow>, Failure> {
        let is_first = after.as_ref().is_none_or(String::is_empty);
        let page = PageQuery {
            order: Some(order.to_owned()).into(),
            limit: Some(limit).into(),
            after: after.take().into(),
            ..PageQuery::default()
        };
        let query = Filtered::new(self.conditions()?, page);
        let page = ListWorkflows::call(client, []).query(&query).send("workflows").await?;
        if is_first {
            warn(&page.warnings);
        }
        *after = page.next;
        Ok(page.workflows)
    }
}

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

fn warn(warnings: &[String]) {
    warnings.iter().for_each(|warning| output::note(&format!("Warning: {warning}.")));
}

/// `row` with its error as one line, for a table.
fn with_error(row: &impl serde::Serialize, error: Option<String>) -> serde_json::Value {
    let mut row = serde_json::to_value(row).unwrap_or_default();
    row["error"] = error.into();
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
    // Dapr's CLI lists all, and its scripts rely on that.
    let limit =
        limit.unwrap_or(if context.name == ProgramName::Dapr { u32::MAX } else { 100 }) as usize;
    let mut found = Vec::new();
    let mut after = Some(String::new());
    while after.is_some() && found.len() < limit {
        found.extend(search.page(client, ("newest", &mut after), limit - found.len()).await?);
    }
    if format == OutputFormat::Table && found.iter().any(|it| it.error.is_some()) {
        let rows =
            found.iter().map(|it| with_error(it, it.error.as_ref().map(ToString::to_string)));
        output::rows(format, &INSTANCES, &Vec::from_iter(rows));
    } else {
        output::rows(format, &INSTANCES[..INSTANCES.len() - 1], &found);
    }
    if after.is_some() {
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
    if !counted.is_complete {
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
        let rows = found.groups.iter().map(|it| with_error(it, Some(it.error.to_string())));
        output::rows(format, &GROUPS, &Vec::from_iter(rows));
    } else {
        output::rows(format, &GROUPS, &found.groups);
    }
    warn(&found.warnings);
    if !found.is_complete {
        output::note("Not all failures were counted: select fewer, as with --name.");
    } else if found.groups.is_empty() {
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
    let mut after = Some(String::new());
    while after.is_some() {
        let page = search.page(&client(), ("id", &mut after), PAGE_SIZE).await?;
        let lines = stream::iter(page).map(|listed| exported(client(), listed));
        let mut lines = lines.buffered(READS_AT_ONCE);
        while let Some(line) = lines.next().await {
            match line {
                Ok(line) => line.iter().for_each(|line| output::line(&line.to_string())),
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
    Ok(Some(exported.with("history", Json::of(&history.events))))
}
