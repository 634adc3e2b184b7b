//! Checks new code against the open instances before it is deployed: their histories are replayed, and nothing is stored.
//!
//! | file | what |
//! |---|---|
//! | `recording.rs`, `scan.rs` | what a replay needs of an instance; reading that for all open ones |
//! | `paths.rs` | which instances stand for which others: pure |
//! | `plan.rs` | where a history is cut, and what the code must ask for there: pure |
//! | `replay.rs` | sending those parts to a worker |
//! | `report.rs` | the result, by workflow and step |
//! | `api.rs` | the routes, of which `outrigger workflow check` is a client |

pub mod api;
pub(crate) mod paths;
mod plan;
mod recording;
mod replay;
pub(crate) mod report;
mod scan;

pub use paths::WorkflowPath;
pub use recording::Recording;
pub use replay::CheckError;
pub use report::{Divergence, DivergenceKind, Finding};

use crate::hub::Workflows;
use paths::{Grouping, Paths};
use replay::Timeouts;
use report::Report;
use scan::Selection;

impl Workflows {
    /// Replays the open instances on the workers of this process, and returns the first group that their code does not get through.
    ///
    /// It leaves out what says nothing about that code: instances that are stalled already, and those whose first turn is due,
    /// which may fail for their input with any code.
    ///
    /// # Errors
    /// When no worker connects, or the store cannot be read.
    pub async fn first_divergence(&self) -> Result<Option<Finding>, CheckError> {
        let selection = Selection { name: None, is_for_rollout: true };
        let mut paths = Paths::new(Grouping::ByPath);
        let mut after = None;
        loop {
            after = self.scan_open(&selection, after.as_deref(), &mut paths).await?;
            if after.is_some() && !paths.is_full() {
                continue;
            }
            for path in paths.take() {
                if let Some(finding) = self.finding_for(&path).await? {
                    return Ok(Some(finding));
                }
            }
            if after.is_none() {
                return Ok(None);
            }
        }
    }

    async fn finding_for(&self, path: &WorkflowPath) -> Result<Option<Finding>, CheckError> {
        let mut verdicts = Vec::new();
        for sample in &path.samples {
            let mut verdict = self.replay(sample, Timeouts::default()).await?;
            // A deploy restarts workers for other reasons too.
            if verdict.as_ref().is_some_and(|it| it.kind == DivergenceKind::WorkerLost) {
                verdict = self.replay(sample, Timeouts::default()).await?;
            }
            let is_fatal = verdict.as_ref().is_some_and(Divergence::is_fatal);
            verdicts.push(verdict);
            if is_fatal {
                break;
            }
        }
        let mut report = Report::default();
        report.add(path, &verdicts);
        Ok(report.findings.into_iter().next())
    }

    /// Waits until a worker is connected to this process.
    pub async fn until_worker_connects(&self) {
        let workers = &self.0.workers;
        workers.when(|| (workers.count() > 0).then_some(())).await;
    }

    /// Makes this process run no instance from now on. Its workers get replays, and never an activity.
    pub fn replay_only(&self) {
        self.engines().for_each(|engine| engine.0.ownership.draining.cancel());
    }
}
