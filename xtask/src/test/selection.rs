//! What a run of `cargo xtask test` checks: everything, or what [`changed`](super::changed) has chosen.

use super::suites::{self, PAGE_SAMPLES};
use crate::{
    checked::END_TO_END, clients::Language, tools::Tool, tree::Tree, workspace::Workspace,
};
use std::{collections::BTreeSet, path::PathBuf};

/// A step that is neither a test of a package nor an end-to-end test. They run in this order.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Check {
    Dependencies,
    GeneratedPages,
    Book,
    ConsolePage,
    Journeys,
    Client(Language),
    Companion,
    Examples,
}

impl Check {
    pub(super) fn all() -> impl Iterator<Item = Self> {
        let first = [
            Self::Dependencies,
            Self::GeneratedPages,
            Self::Book,
            Self::ConsolePage,
            Self::Journeys,
        ];
        let last = [Self::Companion, Self::Examples];
        first.into_iter().chain(Language::ALL.map(Self::Client)).chain(last)
    }

    pub(super) fn title(self) -> String {
        match self {
            Self::Dependencies => "dependencies".to_owned(),
            Self::GeneratedPages => "generated pages".to_owned(),
            Self::Book => "the manual as a site".to_owned(),
            Self::ConsolePage => "the console's page".to_owned(),
            Self::Journeys => "the console in a browser".to_owned(),
            Self::Client(language) => format!("the client for {language:?}"),
            Self::Companion => "the companion's protocol".to_owned(),
            Self::Examples => "examples".to_owned(),
        }
    }

    pub(super) fn needs_binary(self) -> bool {
        matches!(self, Self::GeneratedPages | Self::Journeys | Self::Client(_) | Self::Examples)
    }

    fn tools(self) -> &'static [Tool] {
        match self {
            Self::Journeys => &[Tool::Chromium, Tool::PythonSdk],
            Self::Client(_) => &[Tool::Clients],
            Self::Examples => &[Tool::PythonSdk],
            _ => &[],
        }
    }
}

/// The checks of a run. Formatting, `tidy` and Ruff take seconds, and are always part of it.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Selection {
    /// The packages whose own tests and doc tests run.
    pub(super) packages: BTreeSet<String>,
    /// The end-to-end tests, as [suites](suites).
    pub(super) suites: BTreeSet<String>,
    /// The pages whose samples are typed, unless `suites` has all pages.
    pub(super) pages: BTreeSet<PathBuf>,
    pub(super) checks: BTreeSet<Check>,
}

impl Selection {
    pub(super) fn everything(workspace: &Workspace) -> Self {
        Self {
            suites: END_TO_END.map(str::to_owned).into(),
            checks: Check::all().collect(),
            ..Self::crates_only(workspace)
        }
    }

    /// What needs no server and no SDK.
    pub(super) fn crates_only(workspace: &Workspace) -> Self {
        let packages = workspace.packages.iter().map(|package| package.name.clone()).collect();
        Self { packages, checks: [Check::Dependencies].into(), ..Self::default() }
    }

    pub(super) fn add(&mut self, other: Self) {
        self.packages.extend(other.packages);
        self.suites.extend(other.suites);
        self.pages.extend(other.pages);
        self.checks.extend(other.checks);
    }

    /// Whether the end-to-end test of this full name runs.
    pub(super) fn has_test(&self, test: &str) -> bool {
        self.has_suite(test) || (test == PAGE_SAMPLES && !self.pages.is_empty())
    }

    /// Whether all of `suite` runs.
    pub(super) fn has_suite(&self, suite: &str) -> bool {
        self.suites.iter().any(|chosen| suites::contains(chosen, suite))
    }

    /// The suites of which at least one test runs.
    pub(super) fn end_to_end(&self) -> impl Iterator<Item = &str> {
        let samples = (!self.pages.is_empty()).then_some(PAGE_SAMPLES);
        self.suites.iter().map(String::as_str).chain(samples)
    }

    pub(super) fn needs_binary(&self) -> bool {
        self.end_to_end().next().is_some() || self.checks.iter().any(|check| check.needs_binary())
    }

    /// The source of the end-to-end tests that run, and of the helpers that they use.
    fn end_to_end_source(&self, tree: &Tree) -> String {
        self.end_to_end().map(|suite| suites::source(tree, suite)).collect()
    }

    /// The servers and SDKs to install.
    pub(super) fn tools(&self, tree: &Tree) -> BTreeSet<Tool> {
        let of_checks = self.checks.iter().flat_map(|check| check.tools()).copied();
        Tool::used_by(&self.end_to_end_source(tree)).chain(of_checks).collect()
    }

    /// Says what the whole command checks and this selection does not.
    pub(super) fn left_out(&self, workspace: &Workspace, tree: &Tree) -> Vec<String> {
        let names = workspace.packages.iter().map(|package| package.name.clone());
        let packages = names.filter(|name| !self.packages.contains(name));
        let mut groups = vec![("the tests of".to_owned(), Vec::from_iter(packages))];
        for program in END_TO_END {
            let mut modules = Vec::new();
            for suite in suites::of_program(tree, program) {
                let name = suites::module(&suite).to_owned();
                if self.has_suite(&suite) {
                    continue;
                }
                let in_part = self.end_to_end().any(|chosen| suites::contains(&suite, chosen));
                modules.push(if in_part { format!("{name} (in part)") } else { name });
            }
            groups.push((format!("in tests/{program}"), modules));
        }

        let checks = Check::all().filter(|check| !self.checks.contains(check));
        groups.push(("the steps".to_owned(), checks.map(Check::title).collect()));
        groups.retain(|(_, names)| !names.is_empty());
        groups.iter().map(|(title, names)| format!("{title}: {}", names.join(", "))).collect()
    }
}
