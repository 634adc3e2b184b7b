//! [`Observed`]: the outcomes that wait in memory for their report.

use super::rollout::Tally;
use std::collections::{BTreeMap, VecDeque};

/// Outcomes that were observed and not yet reported.
#[derive(Debug, Default)]
pub(super) struct Observed {
    /// By flag and variant.
    pub(super) tallies: BTreeMap<String, BTreeMap<String, Tally>>,
    /// Whether the reporting task is running.
    pub(super) reporting: bool,
    /// The latest evaluations of such flags, oldest first: the id of their trace, and `flag=variant`.
    pub(super) served: VecDeque<(u128, String)>,
}
