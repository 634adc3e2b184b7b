//! The result of a check: where one instance diverges, and how many diverge at each step.

use super::paths::WorkflowPath;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::fmt;

/// How many ids a finding names.
const IDS_MAX: usize = 3;

/// The first place at which code differs from a history.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[schemars(rename = "WorkflowDivergence")]
pub struct Divergence {
    /// What has gone wrong.
    pub(crate) kind: DivergenceKind,
    /// The number of the step, as the history has it; none before the first.
    pub(crate) step: Option<i32>,
    /// The same in words, such as `at step 2 (the activity charge)`.
    pub(crate) place: String,
    /// What the code does there.
    pub(crate) reason: String,
}

/// What has gone wrong in a replay.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(rename_all = "camelCase")]
#[schemars(rename = "WorkflowDivergenceKind")]
#[non_exhaustive]
pub enum DivergenceKind {
    /// The code asks for another step, or ends.
    Changed,
    /// The worker lacks the workflow, or the instance's version of it.
    Missing,
    /// The worker has not responded in time.
    NoResponse,
    /// The worker has disconnected.
    WorkerLost,
}

impl Divergence {
    pub(super) fn at_start(kind: DivergenceKind, reason: String) -> Self {
        Self { kind, step: None, place: "at the start".to_owned(), reason }
    }

    /// Whether the worker may be unfit for further replays.
    pub(crate) fn is_fatal(&self) -> bool {
        matches!(self.kind, DivergenceKind::NoResponse | DivergenceKind::WorkerLost)
    }
}

/// The instances of one workflow that diverge at one step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "camelCase")]
pub struct Finding {
    pub(crate) workflow_name: String,
    /// That of the first of them.
    #[serde(flatten)]
    pub(crate) divergence: Divergence,
    pub(crate) instances: u64,
    /// Whether `instances` includes some that were not replayed, of a path whose samples did not all diverge.
    pub(crate) is_upper_bound: bool,
    /// Whether the deployed code cannot run them either.
    pub(crate) was_stalled: bool,
    /// Whether they have failed, so that the code matters only to their retry.
    pub(crate) has_failed: bool,
    #[serde(rename = "instanceIDs")]
    pub(crate) ids: Vec<String>,
}

impl Finding {
    /// Whether a deploy of the code would stop instances that can go on now.
    pub(crate) fn fails_check(&self) -> bool {
        !self.was_stalled && !self.has_failed
    }

    /// Such as `up to 12 instances of order diverge at step 2 (the activity charge)`.
    pub(crate) fn headline(&self) -> String {
        let bound = if self.is_upper_bound { "up to " } else { "" };
        let state = match (self.has_failed, self.was_stalled) {
            (true, _) => "failed ",
            (false, true) => "stalled ",
            (false, false) => "",
        };
        let (noun, verb) =
            if self.instances == 1 { ("instance", "diverges") } else { ("instances", "diverge") };
        let Self { instances, workflow_name, divergence, .. } = self;
        format!(
            "{bound}{instances} {state}{noun} of {workflow_name:.200} {verb} {}",
            divergence.place
        )
    }
}

impl fmt::Display for Finding {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let example = self.ids.first().map_or("", String::as_str);
        write!(f, "{}: {}; one is {example:.200}", self.headline(), self.divergence.reason)
    }
}

/// What a check has found so far.
#[derive(Debug, Default, Serialize)]
#[serde(rename_all = "camelCase")]
pub(crate) struct Report {
    /// The open instances that were checked.
    pub(crate) instances: u64,
    /// The failed ones.
    pub(crate) failed_instances: u64,
    pub(crate) paths: u64,
    /// How many instances were replayed for them.
    pub(crate) replayed: u64,
    pub(crate) findings: Vec<Finding>,
}

impl Report {
    /// Adds the `verdicts` on the first samples of `path`.
    pub(crate) fn add(&mut self, path: &WorkflowPath, verdicts: &[Option<Divergence>]) {
        if path.samples.first().is_some_and(|sample| sample.has_failed) {
            self.failed_instances += path.instances;
        } else {
            self.instances += path.instances;
        }
        self.paths += 1;
        self.replayed += verdicts.len() as u64;

        // They are counted where the first sample diverges.
        let mut not_replayed = path.instances.saturating_sub(verdicts.len() as u64);
        let place = |verdict: &Option<Divergence>| {
            verdict.as_ref().map(|divergence| divergence.place.clone())
        };
        let is_unanimous = verdicts.len() == path.samples.len()
            && verdicts.windows(2).all(|pair| place(&pair[0]) == place(&pair[1]));
        for (sample, verdict) in path.samples.iter().zip(verdicts) {
            let Some(divergence) = verdict else { continue };
            let is_same = |finding: &Finding| {
                finding.workflow_name == sample.workflow_name
                    && finding.divergence.place == divergence.place
                    && finding.divergence.kind == divergence.kind
                    && finding.was_stalled == sample.is_stalled
                    && finding.has_failed == sample.has_failed
            };

            let at = self.findings.iter().position(is_same).unwrap_or(self.findings.len());
            if at == self.findings.len() {
                self.findings.push(Finding {
                    workflow_name: sample.workflow_name.clone(),
                    divergence: divergence.clone(),
                    instances: 0,
                    is_upper_bound: false,
                    was_stalled: sample.is_stalled,
                    has_failed: sample.has_failed,
                    ids: Vec::new(),
                });
            }

            let finding = &mut self.findings[at];
            finding.is_upper_bound |= not_replayed > 0 && !is_unanimous;
            finding.instances += 1 + std::mem::take(&mut not_replayed);
            if finding.ids.len() < IDS_MAX {
                finding.ids.push(sample.id.clone());
            }
        }
    }
}
