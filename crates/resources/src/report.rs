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
    /// The parts of the document being read that restrict access: ignoring a key in them would weaken a restriction.
    protections: &'static [&'static str],
    /// The code with which every unknown field is an error, if it is one.
    pub(crate) strict: Option<&'static Code>,
}

impl Report {
    pub(crate) fn new(file: &Path) -> Self {
        Self { file: file.into(), issues: Vec::new(), errors: 0, protections: &[], strict: None }
    }

    /// Sets the parts of the document that is read next that restrict access.
    pub(crate) fn protect(&mut self, parts: &'static [&'static str]) {
        self.protections = parts;
    }

    /// Whether ignoring the unknown field at `path` would weaken a restriction. `near` is the known name that it
    /// resembles.
    pub(crate) fn weakens_restriction(&self, path: &str, near: Option<&str>) -> bool {
        let parent = path.rsplit_once('.').map_or("", |(parent, _)| parent);
        let intended_path = match (parent, near) {
            // For any kind: without its scopes a resource applies to every app.
            ("", Some("scopes")) => return true,
            ("", Some("spec")) => return !self.protections.is_empty(),
            (_, Some(near)) => format!("{parent}.{near}"),
            (_, None) => path.to_owned(),
        };
        let within = |part: &&str| {
            let rest = intended_path.strip_prefix(*part);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.protections.iter().any(within)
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
