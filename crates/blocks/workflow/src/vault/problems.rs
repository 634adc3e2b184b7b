//! What `outrigger doctor` says about encryption and the archive.

use super::{bucket::ArchiveTask, error::Lack, view::Vault};
use outrigger_server::problems::{ListedProblem, Severity};
use std::time::Duration;

/// How long `doctor` lists a failed read of the archive.
const FAILED_READ_LISTED_FOR: Duration = Duration::from_mins(10);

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
            problems.push(listed.cause(cause).next(self.keys.remedy_for(key)));
        }

        let waiting = self.keys.waiting.lock();
        if let Some((_, first)) = waiting.instances.first() {
            let what = match waiting.instances.len() {
                1 => format!("the workflow {first} waits"),
                count => format!("{count} workflows wait, such as {first}"),
            };
            let listed = problem(Severity::Error, "workflow-unreadable", &what);
            let next = if waiting.lack == Some(Lack::Key) {
                "add that key to the workflow component as secondaryEncryptionKey"
            } else {
                "outrigger check"
            };
            problems.push(listed.cause(waiting.reason.clone()).next(next));
        }

        let now = self.stored.world().wall();
        for (task, (since, cause)) in &*self.bucket.failures.lock() {
            let what = match task {
                ArchiveTask::Archiving => "finished workflows are not archived",
                ArchiveTask::Deleting => {
                    "the archived histories of purged workflows are not deleted"
                }
                ArchiveTask::Reading if since.plus(FAILED_READ_LISTED_FOR) < now => continue,
                ArchiveTask::Reading => "an archived history could not be read",
            };
            let listed = problem(Severity::Warning, "workflow-archive-failing", what);
            problems.push(listed.since(*since).cause(cause.clone()).next("outrigger check"));
        }
        problems
    }
}
