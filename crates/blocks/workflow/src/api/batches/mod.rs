//! HTTP routes of batches: one action on many instances.
//!
//! The action and the filter are in the path and the query, so that the audit trail has them.

pub mod messages;
mod request;

pub use request::BatchQuery;

use super::{codes, operation, parameters::AppQuery, search::Filtered};
use crate::batch::{BatchError, NewBatch};
use messages::{BatchBody, BatchCount, BatchFailure, WorkflowBatch, WorkflowBatches};
use outrigger_server::{
    errors::{Fault, malformed},
    http::{Exchange, Request, answer::Json, query::Parameter},
    idempotency::RequestKey,
    parameters, routes,
};
use request::BatchRequest;
use std::sync::OnceLock;

/// The most batches on a page.
const PAGE_MAX: usize = 100;

routes! {
    /// Starts a batch, which applies an action to many instances. The action is `retry`, `suspend`, `resume`, `terminate`, `raise` or `purge`.
    /// The instances are those of a filter, the `ids` of the body, or `all`. An unknown, empty or repeated parameter is an error.
    StartWorkflowBatch: Owner POST ALPHA1 "workflow-batches/{verb}/start" {
        api: "workflows",
        console: Write,
        headers: ["Idempotency-Key"],
        query: Filtered<BatchQuery>,
        json: BatchBody,
        answer: Json<WorkflowBatch, 202>,
        handler: start,
    }
    /// Counts the instances that a batch would take, and changes nothing. The request is that which starts the batch.
    CountWorkflowBatch: Read POST ALPHA1 "workflow-batches/{verb}/count" {
        api: "workflows",
        console: Read,
        query: Filtered<BatchQuery>,
        json: BatchBody,
        answer: Json<BatchCount>,
        handler: count,
    }
    /// Lists the batches that run, or have ended in the last seven days.
    ListWorkflowBatches: Read GET ALPHA1 "workflow-batches" {
        api: "workflows",
        console: Read,
        query: BatchPageQuery,
        answer: Json<WorkflowBatches>,
        handler: list,
    }
    /// Returns a batch with its progress.
    GetWorkflowBatch: Read GET ALPHA1 "workflow-batches/{id}" {
        api: "workflows",
        console: Read,
        query: AppQuery,
        answer: Json<WorkflowBatch>,
        handler: get,
    }
    /// Cancels a batch. It finishes the instances in progress, and undoes nothing.
    CancelWorkflowBatch: Owner POST ALPHA1 "workflow-batches/{id}/cancel" {
        api: "workflows",
        console: Write,
        query: AppQuery,
        answer: Json<WorkflowBatch, 202>,
        handler: cancel,
    }
}

parameters! {
    /// Which batches to list.
    BatchPageQuery {
        /// The app whose batches are meant; by default the caller's own.
        app_id: Parameter = "appID",
        /// The most batches on a page: 100, unless it is less.
        limit: Parameter<usize> = "limit",
        /// The `next` of the previous page.
        after: Parameter = "after",
    }
}

fn fault(error: impl Into<BatchError>) -> Fault {
    let error = error.into();
    let entry = match &error {
        BatchError::NoMatch(_) => &codes::BATCH_NO_MATCH,
        BatchError::TooMany => &codes::BATCH_LIMIT,
        BatchError::Untagged(_) => &codes::BATCH_UNTAGGED,
        BatchError::NotFound(_) => &codes::BATCH_NOT_FOUND,
        BatchError::Workflow(error) => return operation::fault(&codes::BATCH, error),
    };
    Fault::new(entry, error.to_string())
}

async fn start(
    x: &Exchange<'_>,
    request: Request<'_, StartWorkflowBatch>,
) -> Result<Json<WorkflowBatch, 202>, Fault> {
    let [verb] = request.path()?;
    let query = request.query();
    let asked = BatchRequest::parse(x, &verb, &query, request.bytes().await?)?;
    let BatchRequest { workflows, plan, selection } = asked;
    let new_id = workflows.new_batch_id();
    let new = NewBatch { id: new_id.clone(), plan, selection };
    let receipt = OnceLock::new();
    let starting = async { workflows.start_batch(new, receipt.get()).await.map_err(fault) };
    let id = match RequestKey::of_http(x)? {
        Some(key) => {
            let commit = (Some(&workflows.hub().space), &receipt);
            let once = key.once(commit, (new_id, x.deadline), Box::new(|_| Box::pin(starting)));
            Box::pin(once).await?
        }
        None => Box::pin(starting).await.map(|()| new_id)?,
    };
    let progress = workflows.read_batch(&id).await.map_err(fault)?;
    Ok(Json(WorkflowBatch::of(id, progress)))
}

async fn count(
    x: &Exchange<'_>,
    request: Request<'_, CountWorkflowBatch>,
) -> Result<Json<BatchCount>, Fault> {
    let [verb] = request.path()?;
    let query = request.query();
    let asked = BatchRequest::parse(x, &verb, &query, request.bytes().await?)?;
    let (count, left_out) =
        Box::pin(asked.workflows.count_for(&asked.plan)).await.map_err(fault)?;
    Ok(Json(BatchCount {
        count: count.instances,
        is_complete: count.is_complete,
        as_of: asked.plan.as_of_us.to_string(),
        left_out: left_out.into_iter().map(|(id, error)| BatchFailure { id, error }).collect(),
    }))
}

async fn list(
    x: &Exchange<'_>,
    request: Request<'_, ListWorkflowBatches>,
) -> Result<Json<WorkflowBatches>, Fault> {
    let query = request.query();
    let limit = query.limit.get().map_or(Ok(PAGE_MAX), str::parse);
    let limit = limit.map_err(|_| malformed("limit must be a whole number"))?.clamp(1, PAGE_MAX);
    let after = query.after.get().filter(|after| !after.is_empty());
    let workflows = operation::find(x.host, query.app_id.get())?;
    let (page, has_more) = workflows.batches(after, limit).await.map_err(fault)?;
    let next = if has_more { page.last().map(|(id, _)| id.clone()) } else { None };
    let batches = page.into_iter().map(|(id, progress)| WorkflowBatch::of(id, progress)).collect();
    Ok(Json(WorkflowBatches { batches, next }))
}

async fn get(
    x: &Exchange<'_>,
    request: Request<'_, GetWorkflowBatch>,
) -> Result<Json<WorkflowBatch>, Fault> {
    let [id] = request.path()?;
    let workflows = operation::find(x.host, request.query().app_id.get())?;
    let progress = workflows.get_batch(&id).await.map_err(fault)?;
    Ok(Json(WorkflowBatch::of(id.into_owned(), progress)))
}

async fn cancel(
    x: &Exchange<'_>,
    request: Request<'_, CancelWorkflowBatch>,
) -> Result<Json<WorkflowBatch, 202>, Fault> {
    let [id] = request.path()?;
    let workflows = operation::find(x.host, request.query().app_id.get())?;
    let progress = workflows.cancel_batch(&id).await.map_err(fault)?;
    Ok(Json(WorkflowBatch::of(id.into_owned(), progress)))
}
