//! The progress of a search.

use super::results::Results;
use outrigger_command::progress::ProgressBar;
use std::time::Duration;

pub(super) struct Progress {
    budget: Duration,
    bar: ProgressBar,
}

impl Progress {
    pub(super) fn new(budget: Duration) -> Self {
        Self { budget, bar: ProgressBar::default() }
    }

    pub(super) fn show(&mut self, results: &Results) {
        let tried = results.trials.len();
        let (what, done, total) = match results.pairs {
            0 => ("single faults", tried, results.singles),
            pairs => ("pairs of faults", tried - results.singles, pairs),
        };
        let left = self.budget.saturating_sub(results.took).as_secs();
        let text = match total {
            0 => "running the scenario".to_owned(),
            _ => format!(
                "{done} of {total} {what}, {} failed, at most {left} s left",
                results.findings.len()
            ),
        };

        let share =
            (done as f64 / total.max(1) as f64).max(results.took.div_duration_f64(self.budget));
        self.bar.show(share, &text, results.took);
    }

    pub(super) fn clear(&self) {
        self.bar.clear();
    }
}
