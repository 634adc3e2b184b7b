//! Collects the diagnostics of one file, and tracks which mistakes would weaken a restriction that the file sets.

use crate::{
    codes::Code,
    issue::{Issue, Origin, Severity},
    yaml::Position,
};
use std::{path::Path, sync::Arc};

/// Issues kept for one file; a file with more is wrong as a whole.
const ISSUES_MAX: usize = 200;

/// The issues of one file.
#[derive(Debug)]
pub(crate) struct Report {
    file: Arc<Path>,
    issues: Vec<Issue>,
    errors: usize,
    /// Whether the document being read says who may do what.
    restricts: bool,
}

/// Parts of a `Configuration` that restrict or protect: a key that is lost in them opens something.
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

    /// Says whether the document that is read next restricts access.
    pub(crate) fn restricts(&mut self, yes: bool) {
        self.restricts = yes;
    }

    /// Whether a document would protect less without the unknown field at `path`, which `near` may have been meant by.
    pub(crate) fn opens(&self, path: &str, near: Option<&str>) -> bool {
        let parent = path.rsplit_once('.').map_or("", |(parent, _)| parent);
        let meant = match (parent, near) {
            // Whatever the kind: without its scopes a resource is for every app.
            ("", Some("scopes")) => return true,
            ("", Some("spec")) => return self.restricts,
            (_, Some(near)) => format!("{parent}.{near}"),
            (_, None) => path.to_owned(),
        };
        let within = |part: &&str| {
            let rest = meant.strip_prefix(*part);
            rest.is_some_and(|rest| rest.is_empty() || rest.starts_with(['.', '[']))
        };
        self.restricts && PROTECTIONS.iter().any(within)
    }

    /// The issues in the order in which a reader of the file meets them.
    pub(crate) fn into_issues(mut self) -> Vec<Issue> {
        self.issues.sort_by_key(|issue| (issue.origin.line, issue.origin.column));
        self.issues
    }

    /// How many errors there were so far, dropped ones included: a document read without adding to them is usable.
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
