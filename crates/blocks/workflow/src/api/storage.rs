//! The routes of encryption and the archive.

pub use crate::storage::WorkflowReencryption;

use super::{
    codes,
    operation::{fault, find},
};
use outrigger_server::{
    errors::Fault,
    http::{
        Exchange, Request,
        answer::{Empty, Json},
        query::Parameter,
    },
    parameters, routes,
};

routes! {
    /// Rewrites a page of the stored data of the app's workflows and sagas with the key that is in use now.
    ReencryptWorkflows: Admin POST ALPHA1 "workflows/reencrypt" {
        query: ReencryptQuery,
        answer: Json<WorkflowReencryption>,
        handler: reencrypt,
    }
    /// Moves the history of an instance that has ended to the archive now.
    ArchiveWorkflow: Admin POST ALPHA1 "workflows/{component}/{id}/archive" {
        answer: Empty<204>,
        handler: archive,
    }
}

parameters! {
    /// Which data is encrypted anew.
    ReencryptQuery {
        /// The `next` of the previous page.
        after: Parameter = "after",
        /// With `true`, the rows are only counted.
        dry_run: Parameter<bool> = "dryRun",
    }
}

async fn reencrypt(
    x: &Exchange<'_>,
    request: Request<'_, ReencryptWorkflows>,
) -> Result<Json<WorkflowReencryption>, Fault> {
    let query = request.query();
    let is_dry_run = query.dry_run.get().is_some_and(|text| text != "false");
    let workflows = find(x.host, None)?;
    let page = Box::pin(workflows.reencrypt(query.after.get(), is_dry_run)).await;
    page.map(Json).map_err(|error| fault(&codes::WORKFLOW_REENCRYPT, &error))
}

async fn archive(
    x: &Exchange<'_>,
    request: Request<'_, ArchiveWorkflow>,
) -> Result<Empty<204>, Fault> {
    let [_, id] = request.path()?;
    let workflows = find(x.host, None)?;
    if workflows.hub().vault.bucket.archive().is_err() {
        return Err(Fault::new(&codes::WORKFLOW_NO_ARCHIVE, "this runtime has no archiveStore"));
    }
    let archiving = async { workflows.holding(&id).await?.archive_now(&id).await };
    Box::pin(archiving).await.map_err(|error| fault(&codes::WORKFLOW_ARCHIVE, &error))?;
    Ok(Empty)
}
