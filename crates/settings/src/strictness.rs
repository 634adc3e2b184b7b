//! [`Strictness`]: whether a warning about the files refuses a start.

use crate::Layers;
use outrigger_resources::{Issue, Severity};

/// What becomes of a finding that may be either a slip or intended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strictness {
    /// It is a warning.
    Lenient,
    /// It is an error: `--strict-resources`.
    Strict,
}

impl Strictness {
    /// The one that the settings ask for.
    #[must_use]
    pub fn of(layers: &Layers) -> Self {
        if layers.switch("resources.strict") { Self::Strict } else { Self::Lenient }
    }

    /// Turns the warnings among `findings` into errors, if it is strict.
    pub fn apply(self, findings: &mut [Issue]) {
        if self == Self::Lenient {
            return;
        }
        for issue in findings.iter_mut().filter(|issue| issue.severity == Severity::Warning) {
            issue.severity = Severity::Error;
            issue.remedy.push_str(" (--strict-resources makes this an error.)");
        }
    }
}
