//! The trace of a simulation run: a hash of all events, and readable lines.

use crate::random::mix;
use std::fmt::Write as _;

/// Maximum number of lines kept: a run that writes more is out of control.
const LINES_MAX: usize = 1_000_000;

/// The events of a run.
#[derive(Debug, Default)]
pub(super) struct Trace {
    hash: u64,
    lines: Option<String>,
    count: usize,
}

impl Trace {
    /// Keeps the lines from now on.
    pub(super) fn keep(&mut self) {
        self.lines.get_or_insert_default();
    }

    /// Hashes an event without a line: it is of no interest to a reader, but must be the same in every run of the seed.
    pub(super) fn step(&mut self, now: u64, what: u64) {
        self.hash = mix(mix(self.hash ^ now) ^ what);
    }

    /// Hashes an event, and adds a readable line for it.
    pub(super) fn note(&mut self, now: u64, who: &str, what: &str) {
        let whole = now / 1_000_000_000;
        let micros = now % 1_000_000_000 / 1_000;
        for word in [who, what] {
            self.hash = word.bytes().fold(mix(self.hash ^ now), |h, b| mix(h ^ u64::from(b)));
        }
        if let Some(lines) = &mut self.lines
            && self.count < LINES_MAX
        {
            self.count += 1;
            // Writing to a string cannot fail.
            let _written = writeln!(lines, "{whole:>5}.{micros:06}  {who:<8} {what}");
        }
    }

    pub(super) fn hash(&self) -> u64 {
        self.hash
    }

    /// The lines kept so far.
    pub(super) fn take(&mut self) -> String {
        self.lines.as_mut().map(std::mem::take).unwrap_or_default()
    }
}
