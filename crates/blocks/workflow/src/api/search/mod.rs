//! The routes that list, count and group the instances that match a filter.

mod messages;
mod query;

pub use messages::{WorkflowCount, WorkflowFailureGroup, WorkflowFailures};
pub use query::{FilterQuery, Filtered, PageQuery};

use super::{
    codes,
    messages::{ListedWorkflow, WorkflowFailure, WorkflowPage},
    operation::{fault, find, status},
    parameters::AppQuery,
};
use crate::{
    client::Order, findings::Findings, index::Filter, partitions::Skipped, record::Instance,
    search::FailureGroup, time::shown_time, workflows::Workflows,
};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json},
    routes,
};
use std::sync::Arc;

/// The size of a page unless the request sets one.
const LIMIT: usize = 100;
/// How much of a custom status a list has.
const CUSTOM_STATUS_CHARS_MAX: usize = 300;

routes! {
    /// Lists the instances that match a search, in pages.
    ListWorkflows: Read GET ALPHA1 "workflows" {
        console: Read,
        query: Filtered<PageQuery>,
        answer: Json<WorkflowPage>,
        handler: list,
    }
    /// Counts the instances that match a search.
    CountWorkflows: Read GET ALPHA1 "workflows/count" {
        console: Read,
        query: Filtered<AppQuery>,
        answer: Json<WorkflowCount>,
        handler: count,
    }
    /// Groups the instances that have an error by its cause.
    ListWorkflowFailures: Read GET ALPHA1 "workflows/failures" {
        console: Read,
        query: Filtered<AppQuery>,
        answer: Json<WorkflowFailures>,
        handler: failures,
    }
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListWorkflows>,
) -> Result<Json<WorkflowPage>, Fault> {
    let query = request.query();
    let page = &query.rest;
    let order = match page.order.get() {
        None | Some("id") => Order::Id,
        Some("oldest") => Order::Oldest,
        Some("newest") => Order::Newest,
        Some(other) => {
            return Err(malformed(&format!("order is id, oldest or newest, not {other:?}")));
        }
    };

    let (filter, mut warnings) = query.lenient_filter(&*x.host.world)?;
    let limit = page.limit.get().and_then(|text| text.parse().ok()).unwrap_or(LIMIT);
    let (workflows, skipped) = searched(x, page.app_id.get()).await?;
    warnings.extend(warnings_for(&workflows, &filter).await?);

    let found = workflows.search(&filter, order, page.after.get(), limit).await;
    let found = found.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    let workflows =
        found.instances.into_iter().map(|(id, instance)| listed(id, instance)).collect();
    let unavailable_stores = unavailable(&skipped, &mut warnings);
    Ok(Json(WorkflowPage { workflows, next: found.next, warnings, unavailable_stores }))
}

/// The workflows of the app `app_id`, and the stores that a search among them leaves out.
async fn searched(
    x: &Exchange<'_>,
    app_id: Option<&str>,
) -> Result<(Workflows, Arc<Skipped>), Fault> {
    let skipped = Arc::default();
    let workflows = find(x.host, app_id)?.skipping(&skipped).await;
    Ok((workflows.map_err(|failure| fault(&codes::WORKFLOW_GET, &failure.into()))?, skipped))
}

/// The names of the `skipped` stores. Adds a warning for each.
fn unavailable(skipped: &Skipped, warnings: &mut Vec<String>) -> Vec<String> {
    let names = Vec::from_iter(skipped.stores().into_keys());
    for name in &names {
        warnings.push(format!(
            "this is incomplete: the workflow store {name:?} cannot be read, so its instances are missing"
        ));
    }
    names
}

/// Why a search may miss instances. Ask first: the cause may be over by the end of the search.
async fn warnings_for(workflows: &Workflows, filter: &Filter) -> Result<Vec<String>, Fault> {
    let warning = Box::pin(workflows.tag_warning(filter)).await;
    Ok(Vec::from_iter(warning.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?))
}

fn listed(id: String, instance: Instance) -> ListedWorkflow {
    let shortened = |status: &String| format!("{status:.CUSTOM_STATUS_CHARS_MAX$}");
    ListedWorkflow {
        id,
        runtime_status: status(&instance).to_owned(),
        created_at: shown_time(instance.created_us),
        last_updated_at: shown_time(instance.updated_us),
        events: instance.events,
        custom_status: instance.custom_status.as_ref().map(shortened),
        error: instance.error().map(WorkflowFailure::brief),
        workflow_name: instance.name,
        tags: instance.tags,
    }
}

async fn count(
    x: &Exchange<'_>,
    request: Request<'_, CountWorkflows>,
) -> Result<Json<WorkflowCount>, Fault> {
    let query = request.query();
    let filter = query.filter(&*x.host.world)?;
    let (workflows, skipped) = searched(x, query.rest.app_id.get()).await?;
    let mut warnings = warnings_for(&workflows, &filter).await?;
    let count = workflows.count(&filter).await;
    let count = count.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    let unavailable_stores = unavailable(&skipped, &mut warnings);
    let is_complete = count.is_complete && unavailable_stores.is_empty();
    Ok(Json(WorkflowCount { count: count.instances, is_complete, warnings, unavailable_stores }))
}

async fn failures(
    x: &Exchange<'_>,
    request: Request<'_, ListWorkflowFailures>,
) -> Result<Json<WorkflowFailures>, Fault> {
    let query = request.query();
    let filter = query.filter(&*x.host.world)?;
    let (workflows, skipped) = searched(x, query.rest.app_id.get()).await?;
    let mut warnings = warnings_for(&workflows, &filter).await?;
    let found = workflows.failures(&filter).await;
    let Findings { items: groups, is_complete } =
        found.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
    let groups = groups.iter().filter_map(|group| shown(group, &filter)).collect();
    let unavailable_stores = unavailable(&skipped, &mut warnings);
    let is_complete = is_complete && unavailable_stores.is_empty();
    Ok(Json(WorkflowFailures { groups, is_complete, warnings, unavailable_stores }))
}

/// A group among the instances that `filter` selects.
fn shown(group: &FailureGroup, filter: &Filter) -> Option<WorkflowFailureGroup> {
    let (id, instance) = &group.sample;
    let error = WorkflowFailure::brief(instance.error()?);
    let filter = Filter { cause: Some(error.cause.clone()), ..filter.clone() };
    Some(WorkflowFailureGroup {
        cause: error.cause.clone(),
        count: group.count,
        workflow_name: instance.name.clone(),
        runtime_status: status(instance).to_owned(),
        error,
        first_at: shown_time(group.first_us),
        last_at: shown_time(group.last_us),
        sample_id: id.clone(),
        query: FilterQuery::from(&filter).text(),
        filter,
    })
}
