//! The check of the names in a running node's files: before its apps start, and before each reload.

use super::{Files, Subject};
use crate::{Node, Notice, resources};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::{Issue, Severity};
use outrigger_server::{
    Host,
    problems::{self, ListedProblem, Reported},
};
use std::sync::{MutexGuard, PoisonError};

/// The apps of a node, and the last findings about their files.
#[derive(Default)]
pub(crate) struct Watched {
    subject: Subject,
    findings: Vec<Issue>,
    listed: Vec<Reported>,
}

impl Node {
    /// Looks up the names in the files of `subject`, which are the apps that will be added. Each reload does so again.
    ///
    /// # Errors
    /// When a typo in a name would leave something open.
    pub fn check_names(&self, subject: Subject) -> Result<(), Failure> {
        self.watched().subject = subject;
        self.check_names_again()
    }

    /// Queues a notice for each finding that is new.
    pub(crate) fn check_names_again(&self) -> Result<(), Failure> {
        let mut watched = self.watched();
        let files = Files::read(&watched.subject, &self.environment, &self.resources);
        // An app whose files have errors is refused for those.
        let findings = if files.has_errors() { Vec::new() } else { files.system().findings() };
        resources::check(&findings, |count| {
            Failure::new(
                "OUTR-0016",
                Exit::Usage,
                format!("{count} protections would not be in force"),
            )
        })?;
        let new = findings.iter().filter(|issue| !watched.findings.contains(issue));
        self.notice(new.map(|issue| match issue.severity {
            Severity::Note => Notice::plain(Notice::from(issue).text),
            _ => Notice::from(issue),
        }));
        watched.findings = findings;
        Ok(())
    }

    /// Puts the last findings on the list of problems, once for the process.
    pub(crate) fn list_findings(&self) {
        let Some(host) = self.local_hosts().into_iter().next() else { return };
        let mut watched = self.watched();
        let warnings = watched.findings.iter().filter(|issue| issue.severity == Severity::Warning);
        watched.listed = warnings.map(|issue| list_as_problem(&host, issue)).collect();
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// Lists a name that points at nothing, or a protection that is not in force, until the result is dropped.
pub(crate) fn list_as_problem(host: &Host, issue: &Issue) -> Reported {
    let problem = ListedProblem::new(
        problems::Severity::Warning,
        "unresolved",
        &host.storage_name(),
        &issue.message,
    );
    problems::report(
        host,
        problem.cause(format!("{}: {}", issue.origin, issue.remedy)).next("outrigger check"),
    )
}
