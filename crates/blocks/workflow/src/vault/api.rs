//! The routes of encryption and the archive, their errors, and what `outrigger doctor` says about them.

use super::{KEY_MISSING, Lack, Vault, archiver::Task, reason};
use crate::{
    api::{codes, fault, find},
    hub::locked,
};
use outrigger_keyspace::StoreFault;
use outrigger_server::{
    errors::Fault,
    http::{
        Exchange, Request,
        answer::{Empty, Json},
        query::Parameter,
    },
    parameters,
    problems::{ListedProblem, Severity},
    routes,
};
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// How long `doctor` lists a failed read of the archive.
const FAILED_READ_LISTED_FOR: Duration = Duration::from_mins(10);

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

/// What a page of the stored data of workflows needed.
#[derive(Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase", default)]
pub struct WorkflowReencryption {
    /// The name of the key in use; null if encryption is off.
    pub key: Option<String>,
    /// How many rows were read.
    pub rows: u64,
    /// How many of them were not stored with that key. They have been rewritten, unless it was a dry run.
    pub outdated: u64,
    /// How many could not be decrypted, by the name of the key that they need.
    pub unreadable: BTreeMap<String, u64>,
    /// On the last page, how many requests to the app a restore holds back. They keep their key until an operator has decided on them.
    pub withheld: u64,
    /// The parameter `after` for the next page; null on the last one.
    pub next: Option<String>,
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
    if workflows.0.vault.archive().is_err() {
        return Err(Fault::new(&codes::WORKFLOW_NO_ARCHIVE, "this runtime has no archiveStore"));
    }
    let archiving = async { workflows.holding(&id).await?.archive_now(&id).await };
    Box::pin(archiving).await.map_err(|error| fault(&codes::WORKFLOW_ARCHIVE, &error))?;
    Ok(Empty)
}

/// The error for `failure`, if that is a missing key or a failure of the archive.
pub(crate) fn lack_fault(failure: &StoreFault) -> Option<Fault> {
    let entry = match Lack::of(failure)? {
        Lack::Key => &codes::WORKFLOW_KEY_MISSING,
        Lack::Archive => &codes::WORKFLOW_ARCHIVE_UNAVAILABLE,
    };
    Some(Fault::new(entry, reason(failure)))
}

impl Vault {
    /// What this process cannot do for lack of a key or of the bucket.
    pub(crate) fn problems(&self) -> Vec<ListedProblem> {
        let problem =
            |severity, kind, what: &str| ListedProblem::new(severity, kind, &self.app, what);
        let mut problems = Vec::new();
        if let Some(key) = &*self.keys.missing.borrow() {
            let cause = format!(
                "they are encrypted with the key {key:?}, which no workflow component of this runtime has"
            );
            let what = "a runtime runs no workflows and no sagas";
            let listed = problem(Severity::Error, "workflow-key-missing", what);
            problems.push(listed.cause(cause).next(self.remedy_for(key)));
        }
        let waiting = locked(&self.keys.waiting);
        if let Some((_, first)) = waiting.instances.first() {
            let what = match waiting.instances.len() {
                1 => format!("the workflow {first} waits"),
                count => format!("{count} workflows wait, such as {first}"),
            };
            let listed = problem(Severity::Error, "workflow-unreadable", &what);
            let next = if waiting.reason.starts_with(KEY_MISSING) {
                "add that key to the workflow component as secondaryEncryptionKey"
            } else {
                "outrigger check"
            };
            problems.push(listed.cause(waiting.reason.clone()).next(next));
        }
        let now = self.stored.world().wall();
        for (task, (since, cause)) in &*locked(&self.failures) {
            let what = match task {
                Task::Archiving => "finished workflows are not archived",
                Task::Deleting => "the archived histories of purged workflows are not deleted",
                Task::Reading if since.plus(FAILED_READ_LISTED_FOR) < now => continue,
                Task::Reading => "an archived history could not be read",
            };
            let listed = problem(Severity::Warning, "workflow-archive-failing", what);
            problems.push(listed.since(*since).cause(cause.clone()).next("outrigger check"));
        }
        problems
    }
}
