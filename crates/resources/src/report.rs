//! Collects the diagnostics of one file, and what its readers need to know about the current document.

use crate::{
    codes::Code,
    issue::{Issue, Origin, Severity},
    mention::{Mention, Noun},
    protective::Protections,
    yaml::Position,
};
use std::{collections::BTreeMap, path::Path, sync::Arc};

/// The maximum number of warnings, and of errors, kept for one file; further ones are dropped.
const ISSUES_MAX: usize = 200;

/// The issues of one file.
#[derive(Debug)]
pub(crate) struct Report {
    file: Arc<Path>,
    issues: Vec<Issue>,
    errors: usize,
    /// The protections of the document that is being read.
    pub(crate) protections: Protections,
    /// The names that it refers to.
    pub(crate) mentions: Vec<Mention>,
    /// The scalars that were not read as they are written, and why.
    pub(crate) altered: Arc<BTreeMap<Position, String>>,
    /// The code with which every unknown field is an error, if it is one.
    pub(crate) strict: Option<&'static Code>,
}

impl Report {
    pub(crate) fn new(file: &Path) -> Self {
        Self {
            file: file.into(),
            issues: Vec::new(),
            errors: 0,
            protections: Protections::default(),
            mentions: Vec::new(),
            altered: Arc::default(),
            strict: None,
        }
    }

    /// An empty report on the same file.
    pub(crate) fn apart(&self) -> Self {
        Self { altered: Arc::clone(&self.altered), ..Self::new(&self.file) }
    }

    /// Records that the document refers to `name` under `key`.
    pub(crate) fn mention(
        &mut self,
        noun: Noun,
        name: &str,
        key: &'static str,
        position: Position,
    ) -> &mut Mention {
        let origin = self.origin(position);
        let index = self.mentions.len();
        self.mentions.push(Mention {
            noun,
            name: name.to_owned(),
            within: None,
            key,
            origin,
            denies: false,
        });
        &mut self.mentions[index]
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
        let is_error = issue.severity == Severity::Error;
        self.errors += usize::from(is_error);
        // Warnings must not crowd out an error: its document would be dropped without a refusal.
        if self.issues.len() < ISSUES_MAX || is_error && self.errors <= ISSUES_MAX {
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
