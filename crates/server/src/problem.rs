//! Problems, as the API shows them.

use crate::clock::rfc3339;
use outrigger_kernel::Wall;
use schemars::JsonSchema;
use serde::{Deserialize, Serialize};
use std::{collections::BTreeMap, time::Duration};

/// What is wrong in all apps that share the store.
#[derive(Clone, Debug, Default, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ProblemList {
    /// Errors before warnings, and then the oldest first.
    pub problems: Vec<ListedProblem>,
    /// The number of further problems, beyond the 500 that are listed.
    pub more: usize,
}

/// How urgent a problem is.
#[derive(
    Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, JsonSchema,
)]
#[serde(rename_all = "camelCase")]
pub enum Severity {
    /// Work fails or stands still.
    #[default]
    Error,
    /// It may be intended, or pass by itself.
    Warning,
}

/// Something that is wrong.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize, JsonSchema)]
#[serde(default)]
pub struct ListedProblem {
    /// A stable name of its kind, such as `dead-letters`.
    pub kind: String,
    /// How urgent it is.
    pub severity: Severity,
    /// The app, as `namespace/id` outside the default namespace; empty if it concerns no single app.
    pub app: String,
    /// What is wrong.
    pub what: String,
    /// When it began, if that is known.
    pub since: Option<String>,
    /// The cause, as far as it is known.
    pub cause: String,
    /// The command that tells more, or mends it.
    pub next: String,
    /// What it is about: `pubsub`, `topic`, `group`, `workflow`, `job`, `target`, `slo`, `trace`, `process`,
    /// `node`; and as `runtime`, an app that runs and can be asked about it.
    pub about: BTreeMap<String, String>,
}

impl ListedProblem {
    /// A problem of `app`, without a cause yet.
    #[must_use]
    pub fn new(severity: Severity, kind: &str, app: &str, what: impl Into<String>) -> Self {
        Self {
            severity,
            kind: kind.to_owned(),
            app: app.to_owned(),
            what: what.into(),
            ..Self::default()
        }
    }

    /// Says when it began.
    #[must_use]
    pub fn since(self, time: Wall) -> Self {
        Self { since: Some(rfc3339(Wall(time.0 - time.0 % 1_000))), ..self }
    }

    /// Gives the cause. Since that is often an app's own text, it is cut at 500 bytes.
    #[must_use]
    pub fn cause(self, cause: impl Into<String>) -> Self {
        let mut cause = cause.into();
        cause.truncate(cause.floor_char_boundary(500));
        Self { cause, ..self }
    }

    /// Gives the next command.
    #[must_use]
    pub fn next(self, command: impl Into<String>) -> Self {
        Self { next: command.into(), ..self }
    }

    /// Names something that it is about.
    #[must_use]
    pub fn about(mut self, name: &str, value: impl Into<String>) -> Self {
        self.about.insert(name.to_owned(), value.into());
        self
    }
}

/// How long an app may work on an activity or a call before that is reported.
pub const HANGS_AFTER: Duration = Duration::from_secs(5 * 60);
