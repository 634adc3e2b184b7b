//! Collects the diagnostics of one file, and tracks which mistakes would weaken a restriction that the file sets.

use crate::{
    codes::Code,
    issue::{Issue, Origin, Severity},
    yaml::Position,
};
use std::{path::Path, sync::Arc};

/// The maximum number of issues kept for one file; further ones are dropped.
const ISSUES_MAX: usize = 200;

/// The issues of one file.
#[derive(Debug)]
pub(crate) struct Report {
    file: Arc<Path>,
    issues: Vec<Issue>,
    errors: usize,
    /// Whether the document being read is of a kind that restricts access.
    restricts: bool,
}

/// The parts of a `Configuration` that restrict access: ignoring a key in them would weaken a restriction.
const PROTECTIONS: [&str; 7] = [
    "spec.accessControl",
    "spec.api",
    "spec.secrets",
    "spec.httpPipeline",
    "spec.appHttpPipeline",
    "spec.components",
    "spec.mtls",
];

impl Report {
    pub(crate) fn new(file: &Path) -> Self {
        Self { file: file.into(), issues: Vec::new(), errors: 0, restricts: false }
    }

    /// Sets whether the document that is read next restricts access.
    pub(crate) fn restricts(&mut self, yes: bool) {
        self.restricts = yes;
    }

    /// Whether ignoring the unknown field at `path` would weaken a restriction. `near` is the known name that it
    /// resembles.
    pub(crate) fn weakens_restriction(&self, path: &str, near: Option<&str>) -> bool {
        let parent = path.rsplit_once('.').map_or("", |(parent, _)| parent);
        let intended_path = match (parent, near) {
            // For any kind: without its scopes a resource applies to every app.
            ("", Some("scopes")) => return true,
            ("", Some("spec")) => return self.restricts,
            (_, Some(near)) => format!("{parent}.{near}"),
            (_, None) => path.to_owned(),
        };
        let within = |part: &&str| {
            let rest = intended_path.strip_prefix(*part);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.restricts && PROTECTIONS.iter().any(within)
    }

    /// The issues, sorted by position.
    pub(crate) fn into_issues(mut self) -> Vec<Issue> {
        self.issues.sort_by_key(|issue| (issue.origin.line, issue.origin.column));
        self.issues
    }

    /// The number of errors so far, including dropped ones. A document is usable if reading it adds none.
    pub(crate) fn errors(&self) -> usize {
        self.errors
    }

    pub(crate) fn origin(&self, position: Position) -> Origin {
        Origin { file: Arc::clone(&self.file), line: position.line, column: position.column }
    }

    pub(crate) fn push(&mut self, issue: Issue) {
        self.errors += usize::from(issue.severity == Severity::Error);
        if self.issues.len() < ISSUES_MAX {
            self.issues.push(issue);
        }
    }

    pub(crate) fn error(
        &mut self,
        code: &'static Code,
        position: Position,
        message: impl Into<String>,
    ) {
        self.push(Issue::new(Severity::Error, code, self.origin(position), message));
    }

    pub(crate) fn warn(
        &mut self,
        code: &'static Code,
        position: Position,
        message: impl Into<String>,
    ) {
        self.push(Issue::new(Severity::Warning, code, self.origin(position), message));
    }

    pub(crate) fn note(
        &mut self,
        code: &'static Code,
        position: Position,
        message: impl Into<String>,
    ) {
        self.push(Issue::new(Severity::Note, code, self.origin(position), message));
    }
}
