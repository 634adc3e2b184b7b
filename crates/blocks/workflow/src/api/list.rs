//! `GET workflows`: a page of the instances that match a search.

use super::{
    http::ListWorkflows,
    messages::{ListedWorkflow, WorkflowPage},
    operation::{fault, find, status, status_named},
};
use crate::{Instance, Order, api::codes};
use outrigger_kernel::Wall;
use outrigger_server::{
    clock::{past, rfc3339},
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, query::Parameter},
};

/// The maximum number of instances that are scanned for one response.
const SCANNED_MAX: usize = 100_000;

pub(super) async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListWorkflows>,
) -> Result<Json<WorkflowPage>, Fault> {
    let query = request.query();
    let (wanted, name, tags) = (query.status.get(), query.name.get(), &query.tags.0);
    let mut after = query.after.get().map(str::to_owned);
    let order = match query.order.get() {
        None | Some("id") => Order::Id,
        Some("oldest") => Order::Oldest,
        Some("newest") => Order::Newest,
        Some(other) => {
            return Err(malformed(&format!("order is id, oldest or newest, not {other:?}")));
        }
    };
    let time = |given: &Parameter| given.get().map(|text| past(&*x.host.world, text)).transpose();
    let created =
        time(&query.since)?.unwrap_or(Wall(0))..time(&query.until)?.unwrap_or(Wall(u64::MAX));
    let limit = query.limit.get().and_then(|text| text.parse().ok()).unwrap_or(100_usize).max(1);
    let workflows = find(x.host, query.app_id.get())?;
    let status_filter = wanted.and_then(status_named);
    // One more than the limit, to tell whether there are more.
    let (mut found, mut scanned, mut size) = (Vec::new(), 0, limit.saturating_add(1));
    let next = 'pages: loop {
        let read = workflows.list_all((order, after.as_deref()), size, status_filter).await;
        let (page, more) = read.map_err(|error| fault(&codes::WORKFLOW_GET, &error))?;
        let is_last = !more || page.is_empty();
        scanned += page.len();
        for (id, instance) in page {
            let at = Wall(instance.created_us / 1_000);
            if order == Order::Newest && at < created.start {
                break 'pages None;
            }
            let is_match = wanted.is_none_or(|one| one.eq_ignore_ascii_case(status(&instance)))
                && name.is_none_or(|one| one == instance.name)
                && created.contains(&at)
                && tags.iter().all(|(name, value)| instance.tags.get(name) == Some(value));
            if is_match && found.len() == limit {
                break 'pages after;
            }
            found.extend(is_match.then(|| listed(&id, &instance)));
            after = Some(order.position(&id, &instance));
        }
        if is_last || scanned >= SCANNED_MAX {
            break after.filter(|_| !is_last);
        }
        size = usize::MAX;
    };
    Ok(Json(WorkflowPage { workflows: found, next }))
}

fn listed(id: &str, instance: &Instance) -> ListedWorkflow {
    ListedWorkflow {
        id: id.to_owned(),
        workflow_name: instance.name.clone(),
        runtime_status: status(instance).to_owned(),
        created_at: rfc3339(Wall(instance.created_us / 1_000)),
        last_updated_at: rfc3339(Wall(instance.updated_us / 1_000)),
        events: instance.events,
        tags: instance.tags.clone(),
    }
}
