//! Messages for the user. They are collected during a start or a reload, and printed together.

use crate::Node;
use outrigger_resources::Issue;
use outrigger_telemetry::logging::NOTICE;
use std::collections::BTreeSet;

/// A message for the user.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Notice {
    /// The code of a warning; `None` for an informational notice.
    pub code: Option<&'static str>,
    /// The message.
    pub text: String,
}

impl From<&Issue> for Notice {
    /// A notice with the issue, its location and its remedy.
    fn from(issue: &Issue) -> Self {
        Self { code: Some(issue.code), text: format!("{issue}. {}", issue.remedy) }
    }
}

impl Notice {
    pub(crate) fn plain(text: String) -> Self {
        Self { code: None, text }
    }

    /// Logs the notice, whatever the log level.
    pub(crate) fn log(&self) {
        match self.code {
            Some(code) => tracing::warn!(target: NOTICE, code, "{}", self.text),
            None => tracing::info!(target: NOTICE, "{}", self.text),
        }
    }
}

impl Node {
    /// Queues notices until `print_notices` is called.
    pub fn notice(&self, notices: impl IntoIterator<Item = Notice>) {
        self.notices.lock().extend(notices);
    }

    /// Prints the notices that were not printed yet.
    pub fn print_notices(&self) {
        let all = std::mem::take(&mut *self.notices.lock());
        // Apps that share a resource folder produce the same notices.
        let mut seen = BTreeSet::new();
        all.iter().filter(|notice| seen.insert(*notice)).for_each(Notice::log);
    }
}
