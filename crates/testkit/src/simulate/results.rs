//! What a search has tried and found.

use super::run::Run;
use crate::fault::Fault;
use std::time::Duration;

/// A run with faults.
pub(super) struct Trial {
    pub(super) faults: Vec<Fault>,
    pub(super) verdict: Verdict,
    pub(super) took: Duration,
}

pub(super) struct Finding {
    pub(super) run: Run,
    pub(super) has_repeated: bool,
}

#[derive(Default)]
pub(super) struct Results {
    pub(super) interactions: usize,
    pub(super) runs: usize,
    /// How many single faults and pairs there are to try.
    pub(super) singles: usize,
    pub(super) pairs: usize,
    pub(super) trials: Vec<Trial>,
    /// The single faults that were left when the search ended.
    pub(super) untried: Vec<Fault>,
    pub(super) findings: Vec<Finding>,
    pub(super) took: Duration,
}

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Verdict {
    Passed,
    /// The run did not have the interaction.
    NotReached,
    /// With the position of its finding.
    Failed(usize),
}
