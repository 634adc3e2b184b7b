//! A progress bar on a terminal, and a line now and then in a log.

use super::search::Results;
use std::{
    io::{IsTerminal, Write, stderr},
    time::Duration,
};

const BAR_WIDTH: usize = 24;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const ERASE_LINE: &str = "\r\x1b[K";

/// The bar is erased when this is dropped.
pub(super) struct Progress {
    budget: Duration,
    next_line_at: Duration,
}

impl Progress {
    pub(super) fn new(budget: Duration) -> Self {
        Self { budget, next_line_at: LOG_INTERVAL }
    }

    pub(super) fn show(&mut self, results: &Results) {
        let tried = results.trials.len();
        let (what, done, all) = match results.pairs {
            0 => ("single faults", tried, results.singles),
            pairs => ("pairs of faults", tried - results.singles, pairs),
        };
        let left = self.budget.saturating_sub(results.took).as_secs();
        let text = match all {
            0 => "running the scenario".to_owned(),
            _ => format!(
                "{done} of {all} {what}, {} failed, at most {left} s left",
                results.findings.len()
            ),
        };
        if stderr().is_terminal() {
            let share = (done as f64 / all.max(1) as f64)
                .max(results.took.div_duration_f64(self.budget))
                .min(1.0);
            let bar = "#".repeat((share * BAR_WIDTH as f64) as usize);
            drop(write!(stderr(), "{ERASE_LINE}[{bar:-<BAR_WIDTH$}] {text}"));
        } else if results.took >= self.next_line_at {
            self.next_line_at = results.took + LOG_INTERVAL;
            outrigger_command::output::note(&text);
        }
    }

    pub(super) fn clear(&self) {
        if stderr().is_terminal() {
            drop(write!(stderr(), "{ERASE_LINE}"));
        }
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.clear();
    }
}
