//! The check of a running node's files: before its apps start, and before each reload.

use super::{Files, Strictness, Subject, route_findings};
use crate::{Node, Notice, resources};
use outrigger_command::failure::{Exit, Failure};
use outrigger_resources::{
    Body, Issue, Origin, Severity,
    system::{self, Extent},
};
use outrigger_server::{
    Host,
    problems::{self, ListedProblem, Reported},
};
use parking_lot::MutexGuard;
use std::collections::{BTreeMap, BTreeSet};

/// The apps of a node, and the last findings about their files.
#[derive(Default)]
pub(crate) struct Watched {
    subject: Subject,
    findings: Vec<Issue>,
    listed: Vec<Reported>,
}

struct CheckedFiles {
    findings: Vec<Issue>,
    /// Whether documents were not checked, for errors of their own.
    has_invalid_files: bool,
}

impl Node {
    /// Looks up the names in the files of `subject`, which are the apps that will be added. Each reload does so again.
    ///
    /// # Errors
    /// When a typo in a name would leave something open, and with `--strict-resources` for any warning.
    pub fn check_names(&self, subject: Subject) -> Result<(), Failure> {
        self.watched().subject = subject;
        // The resources of a feed are checked when they have arrived.
        if self.feed().is_some() {
            return Ok(());
        }

        let CheckedFiles { findings, has_invalid_files } = self.check_files();
        // The start fails for those files, with a better message than that a name in them is missing.
        if has_invalid_files {
            return Ok(());
        }
        refuse_errors(&findings)?;
        self.announce(findings);
        Ok(())
    }

    /// The same before a reload. Returns the errors, each of which holds up the apps that read its file.
    pub(crate) fn check_before_reload(&self) -> Vec<Issue> {
        let CheckedFiles { findings, has_invalid_files } = self.check_files();
        let (errors, others): (Vec<_>, Vec<_>) =
            findings.into_iter().partition(|issue| issue.severity == Severity::Error);
        if !has_invalid_files {
            self.announce(others);
            self.list_findings();
        }
        errors
    }

    fn check_files(&self) -> CheckedFiles {
        let mut subject = self.watched().subject.clone();
        let strictness = self.settings.strictness;
        if strictness == Strictness::Strict && subject.extent == Extent::RunFile {
            // As for `outrigger check`, an app that the run file lacks is a mistake.
            subject.extent = Extent::Whole;
        }

        let files = Files::read(&subject, strictness, &self.environment, &self.resources);
        let mut findings = files.system().findings();
        if strictness == Strictness::Strict {
            // Building the apps would report these too, but only when it is too late to refuse.
            let context = self.middleware_context();
            let mut of_building = files.findings_of_each_app(&self.environment, &context);
            for group in files.groups.iter().filter(|group| group.gateway().is_some()) {
                of_building.extend(route_findings(group, &context).issues);
            }
            findings.extend(
                of_building.into_iter().filter(|finding| finding.severity != Severity::Note),
            );
            system::sort(&mut findings);
            strictness.apply(&mut findings);
        }
        CheckedFiles { findings, has_invalid_files: files.has_errors() }
    }

    /// Queues a notice for each finding that is new.
    fn announce(&self, findings: Vec<Issue>) {
        let mut watched = self.watched();
        let new = findings.iter().filter(|issue| !watched.findings.contains(issue));
        self.notice(new.map(|issue| match issue.severity {
            Severity::Note => Notice::plain(Notice::from(issue).text),
            _ => Notice::from(issue),
        }));
        watched.findings = findings;
    }

    /// Puts the last findings on the list of problems, once for the process.
    pub(crate) fn list_findings(&self) {
        let Some(host) = self.local_hosts().into_iter().next() else { return };
        let mut watched = self.watched();
        let folders: BTreeSet<_> = watched.subject.apps.iter().map(|app| &app.resources).collect();
        let loaded: Vec<_> = folders.into_iter().map(|paths| self.resources.read(paths)).collect();
        let documents: BTreeMap<_, _> = loaded
            .iter()
            .flat_map(|of_app| &of_app.resources)
            .map(|resource| (&resource.origin, &resource.body))
            .collect();

        // A subscription that does not work is a problem of its own kind.
        let is_of_subscription = |Issue { origin, .. }: &Issue| matches!(documents.range::<&Origin, _>(..=origin).next_back(), Some((start, Body::Subscription(_))) if start.file == origin.file);
        let warnings = watched
            .findings
            .iter()
            .filter(|issue| issue.severity == Severity::Warning && !is_of_subscription(issue));
        watched.listed = warnings.map(|issue| list_as_problem(&host, issue)).collect();
    }

    fn watched(&self) -> MutexGuard<'_, Watched> {
        self.watched.lock()
    }
}

/// Fails if there is an error among `findings`.
pub(crate) fn refuse_errors(findings: &[Issue]) -> Result<(), Failure> {
    resources::check(findings, |count| {
        Failure::new("OUTR-0016", Exit::Usage, format!("the files have {count} mistakes"))
    })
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
