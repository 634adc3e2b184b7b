//! Checks new code against the open instances before it is deployed: their histories are replayed, and nothing is stored.
//!
//! | file | what |
//! |---|---|
//! | `recording.rs`, `scan.rs` | what a replay needs of an instance; reading that for all open ones |
//! | `paths.rs` | which instances stand for which others: pure |
//! | `plan.rs` | where a history is cut, and what the code must ask for there: pure |
//! | `replay.rs` | sending those parts to a worker |
//! | `report.rs` | the result, by workflow and step |
//! | `../api/check.rs` | the routes, of which `outrigger workflow check` is a client |

pub(crate) mod paths;
mod plan;
mod recording;
mod replay;
pub(crate) mod report;
mod scan;

pub use paths::WorkflowPath;
pub use recording::Recording;
pub use replay::CheckError;
pub(crate) use replay::Timeouts;
pub use report::{Divergence, DivergenceKind, Finding};
pub(crate) use scan::Selection;

use crate::workflows::Workflows;
use paths::{Grouping, Paths};
use report::Report;

/// After this many paths with a divergence, a check ends.
const SUSPECTS_MAX: usize = 32;

/// The instances of one path that the code does not get through.
#[derive(Clone, PartialEq, Eq, prost::Message)]
#[non_exhaustive]
pub struct Suspect {
    /// How many they are and where they diverge, in words.
    #[prost(string, tag = "1")]
    pub cause: String,
    /// The ids of those that were replayed.
    #[prost(string, repeated, tag = "2")]
    pub ids: Vec<String>,
    /// Whether the worker has exited or hung.
    #[prost(bool, tag = "3")]
    pub is_fatal: bool,
}

impl Suspect {
    /// The hashes by which [`Workflows::suspects`] is told to leave these instances out.
    pub fn excuses(&self) -> impl Iterator<Item = u64> {
        self.ids.iter().map(|id| excuse_of(id))
    }
}

fn excuse_of(id: &str) -> u64 {
    xxhash_rust::xxh3::xxh3_64(id.as_bytes())
}

impl Workflows {
    /// Replays the open instances on the workers of this process, and returns the first paths that their code does not get through.
    ///
    /// It leaves out what says nothing about that code: instances that are `excused` or cannot be replayed already, and those whose first
    /// turn is due, which may fail for their input with any code. Failed ones are left out too, since nobody may ever retry them.
    ///
    /// # Errors
    /// When no worker connects, or the store cannot be read.
    pub async fn suspects(&self, excused: &[u64]) -> Result<Vec<Suspect>, CheckError> {
        let selection = Selection { name: None, is_for_rollout: true };
        let mut paths = Paths::new(Grouping::ByPath);
        let mut suspects = Vec::new();
        let mut after = None;
        loop {
            after = self.scan_open(&selection, after.as_deref(), &mut paths).await?;
            if after.is_some() && !paths.is_full() {
                continue;
            }
            for path in paths.take() {
                let Some(suspect) = self.suspect_of(&path, excused).await? else { continue };
                let is_fatal = suspect.is_fatal;
                suspects.push(suspect);
                if is_fatal || suspects.len() >= SUSPECTS_MAX {
                    return Ok(suspects);
                }
            }

            if after.is_none() {
                return Ok(suspects);
            }
        }
    }

    async fn suspect_of(
        &self,
        path: &WorkflowPath,
        excused: &[u64],
    ) -> Result<Option<Suspect>, CheckError> {
        let mut suspect = Suspect::default();
        let mut verdicts = Vec::new();
        for sample in &path.samples {
            let is_excused = excused.contains(&excuse_of(&sample.id));
            let verdict = if is_excused { None } else { self.verdict_on(sample).await? };
            suspect.is_fatal = verdict.as_ref().is_some_and(Divergence::is_fatal);
            if verdict.is_some() {
                suspect.ids.push(sample.id.clone());
            }
            verdicts.push(verdict);
            if suspect.is_fatal {
                break;
            }
        }

        let mut report = Report::default();
        report.add(path, &verdicts);
        Ok(report.findings.first().map(|finding| Suspect { cause: finding.to_string(), ..suspect }))
    }

    /// Whether the code of this process's workers fails on all instances of `suspect` too, so that they prove nothing.
    ///
    /// # Errors
    /// As [`Workflows::suspects`].
    pub async fn fails_too(&self, suspect: &Suspect) -> Result<bool, CheckError> {
        for id in &suspect.ids {
            // It has ended meanwhile.
            let Some(recording) =
                self.recording(id).await?.filter(|recording| !recording.has_failed)
            else {
                continue;
            };
            let verdict = self.verdict_on(&recording).await?;
            // These workers have other work, so they may just have been busy.
            if verdict.is_none_or(|divergence| divergence.is_fatal() && !suspect.is_fatal) {
                return Ok(false);
            }
        }
        Ok(true)
    }

    async fn verdict_on(&self, recording: &Recording) -> Result<Option<Divergence>, CheckError> {
        let verdict = self.replay(recording, Timeouts::default()).await?;
        // A deploy restarts workers for other reasons too.
        if verdict.as_ref().is_some_and(|divergence| divergence.kind == DivergenceKind::WorkerLost)
        {
            return self.replay(recording, Timeouts::default()).await;
        }
        Ok(verdict)
    }

    /// Makes this process run no instance from now on. Its workers get replays, and never an activity.
    pub fn replay_only(&self) {
        self.engines().for_each(|engine| engine.hub().ownership.draining.cancel());
    }
}
