//! A progress bar on a terminal, and a line now and then in a log.

use std::{
    io::{IsTerminal, Write, stderr},
    time::Duration,
};

const BAR_WIDTH: usize = 24;
const LOG_INTERVAL: Duration = Duration::from_secs(10);
const ERASE_LINE: &str = "\r\x1b[K";

/// The bar is erased when this is dropped.
#[derive(Debug, Default)]
pub struct ProgressBar {
    last_line_at: Duration,
}

impl ProgressBar {
    /// Shows that `share` of the work is done, from 0 to 1, after the time `elapsed`.
    pub fn show(&mut self, share: f64, text: &str, elapsed: Duration) {
        if stderr().is_terminal() {
            let bar = "#".repeat((share.min(1.0) * BAR_WIDTH as f64) as usize);
            drop(write!(stderr(), "{ERASE_LINE}[{bar:-<BAR_WIDTH$}] {text}"));
        } else if elapsed >= self.last_line_at + LOG_INTERVAL {
            self.last_line_at = elapsed;
            crate::output::note(text);
        }
    }

    /// Erases the bar, before other output.
    pub fn clear(&self) {
        if stderr().is_terminal() {
            drop(write!(stderr(), "{ERASE_LINE}"));
        }
    }
}

impl Drop for ProgressBar {
    fn drop(&mut self) {
        self.clear();
    }
}
