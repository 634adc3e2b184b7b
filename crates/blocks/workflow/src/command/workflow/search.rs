//! `outrigger workflow list` and `export`: the instances that match a search.

use super::{COMPONENT, by_name, tag, what};
use crate::api::{
    http::{GetWorkflow, GetWorkflowHistory, ListWorkflows},
    messages::{ListedWorkflow, WorkflowHistory, WorkflowStatus},
    parameters::SearchQuery,
};
use http::StatusCode;
use outrigger_command::{
    client::Client,
    failure::Failure,
    output::{self, Column, OutputFormat},
};
use outrigger_resources::json::Json;
use outrigger_server::http::{
    Operation,
    answer::{self, Decode},
};

#[derive(Clone, Debug, Default, clap::Args)]
pub(super) struct Search {
    /// Only instances in this state, such as running or failed.
    #[arg(long, short = 's', alias = "filter-status", value_name = "STATE")]
    pub(super) status: Option<String>,
    /// Only instances of this workflow.
    #[arg(long, short = 'w', alias = "filter-name", value_name = "WORKFLOW")]
    pub(super) name: Option<String>,
    /// Only instances started with this tag.
    #[arg(long = "tag", value_name = "NAME=VALUE", value_parser = tag)]
    pub(super) tags: Vec<(String, String)>,
    /// Only instances created since this time: a timestamp, or how long ago, such as 2h.
    #[arg(long, short = 'm', alias = "filter-max-age", value_name = "TIME")]
    pub(super) since: Option<String>,
    /// Only instances created before this time.
    #[arg(long, value_name = "TIME")]
    pub(super) until: Option<String>,
}

impl Search {
    /// Up to `limit` matches in `order` after the position `after`. Advances `after`, to `None` after the last page.
    pub(super) async fn page(
        &self,
        client: &Client,
        (order, after): (&str, &mut Option<String>),
        limit: usize,
    ) -> Result<Vec<ListedWorkflow>, Failure> {
        let query = SearchQuery {
            order: Some(order.to_owned()).into(),
            limit: Some(limit).into(),
            tags: by_name(&self.tags),
            status: self.status.clone().into(),
            name: self.name.clone().into(),
            since: self.since.clone().into(),
            until: self.until.clone().into(),
            after: after.take().into(),
            ..SearchQuery::default()
        };
        let page = ListWorkflows::call(client, []).query(&query).send("workflows").await?;
        *after = page.next;
        Ok(page.workflows)
    }
}

const INSTANCES: [Column; 5] = [
    Column("INSTANCE", "instanceID"),
    Column("WORKFLOW", "workflowName"),
    Column("STATUS", "runtimeStatus"),
    Column("CREATED", "createdAt"),
    Column("UPDATED", "lastUpdatedAt"),
];

pub(super) async fn list(
    client: &Client,
    search: &Search,
    limit: usize,
    format: OutputFormat,
) -> Result<(), Failure> {
    let (mut found, mut after) = (Vec::new(), Some(String::new()));
    while after.is_some() && found.len() < limit {
        found.extend(search.page(client, ("newest", &mut after), limit - found.len()).await?);
    }
    output::rows(format, &INSTANCES, &found);
    if after.is_some() {
        output::note("There are more instances: raise --limit, or select some, as with --status.");
    }
    Ok(())
}

pub(super) async fn export(client: &Client, search: &Search) -> Result<(), Failure> {
    let mut after = Some(String::new());
    while after.is_some() {
        for ListedWorkflow { id, tags, .. } in search.page(client, ("id", &mut after), 100).await? {
            let instance = GetWorkflow::call(client, [COMPONENT, &id]).response().await?;
            let history = GetWorkflowHistory::call(client, [COMPONENT, &id]).response().await?;
            if history.status == StatusCode::NOT_FOUND {
                // Purged meanwhile.
                continue;
            }
            let instance = answer::Json::<WorkflowStatus>::decode(instance, &what(&id))?;
            let history = answer::Json::<WorkflowHistory>::decode(history, &what(&id))?;
            let exported = Json::of(&instance).with("tags", Json::of(&tags));
            output::line(&exported.with("history", Json::of(&history.events)).to_string());
        }
    }
    Ok(())
}
