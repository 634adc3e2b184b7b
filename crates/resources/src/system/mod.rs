//! The documents of several apps, taken together: names that point at nothing, and protections that nothing uses.
//!
//! `outrigger check`, `doctor`, the start and each reload all ask [`System::findings`]. They differ in how many of the apps
//! they know ([`Extent`]).

mod in_force;
mod lookup;
mod names;
mod unused;

pub use in_force::InForce;

use crate::{Body, Component, Configuration, Issue, Resource, Settings, TopicScopes, codes};
use std::collections::{BTreeMap, BTreeSet};

/// Apps and their documents.
#[derive(Debug, Default)]
pub struct System<'a> {
    /// The apps, grouped by the resource files that they read.
    pub groups: Vec<AppGroup<'a>>,
    /// The ids of further apps, whose files are not at hand.
    pub other_apps: &'a [String],
    /// Whether there can be more apps than these.
    pub extent: Extent,
    /// The parts of the API, each with a version in which it is served. Without any, versions are not checked.
    pub apis: Vec<(&'static str, &'static str)>,
}

/// How many of the apps of a system are known.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Extent {
    /// Some, as in a sidecar. An unknown app is reported only if it looks like a typo of a known one.
    #[default]
    Partial,
    /// Those of a run file, which may start a part of a system. An unknown app gets a note.
    RunFile,
    /// All. An unknown app gets a warning.
    Whole,
}

/// Apps that read the same resource files.
#[derive(Debug, Default)]
pub struct AppGroup<'a> {
    /// The apps. There are none if only a folder is known.
    pub apps: Vec<App<'a>>,
    /// The resources, with the default components if the apps get those.
    pub resources: &'a [Resource],
    /// The resources in subfolders, which no app reads.
    pub unread: &'a [Resource],
    /// Where the components among them come from.
    pub components: ComponentSource,
    /// The names of the secrets in each store that can be read without a server.
    pub secrets: BTreeMap<String, Vec<String>>,
}

/// Where the components of some apps come from.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum ComponentSource {
    /// The resource files.
    #[default]
    Files,
    /// The runtime, since the files have none.
    Defaults,
    /// Files that were not read. The names of components are not looked up.
    Unknown,
}

/// One app.
#[derive(Clone, Copy, Debug)]
pub struct App<'a> {
    /// Its id; empty if that is not known, so that it may be any app or the gateway.
    pub id: &'a str,
    /// Its namespace; empty for none.
    pub namespace: &'a str,
    /// Whether it serves the routes.
    pub is_gateway: bool,
    /// Its configuration.
    pub configuration: &'a Configuration,
}

impl System<'_> {
    /// What only the documents together show, in the order of the files. An error is a typo that leaves something open.
    #[must_use]
    pub fn findings(&self) -> Vec<Issue> {
        let mut issues = lookup::findings(self);
        issues.extend(unused::findings(self));
        sort(&mut issues);
        issues
    }

    fn apps(&self) -> impl Iterator<Item = &App<'_>> {
        self.groups.iter().flat_map(|group| &group.apps)
    }

    fn resources(&self) -> impl Iterator<Item = &Resource> {
        self.groups.iter().flat_map(|group| group.resources)
    }
}

/// Puts `issues` in the order of the files, and removes those that several apps have in common.
pub fn sort(issues: &mut Vec<Issue>) {
    issues.sort_by(|one, other| {
        (&one.origin, &one.message)
            .cmp(&(&other.origin, &other.message))
            .then(other.severity.cmp(&one.severity))
    });
    issues.dedup_by(|one, other| one.origin == other.origin && one.message == other.message);
}

/// Whether `issue` is about a name that points at nothing, or a protection that is not in force.
#[must_use]
pub fn is_unresolved(issue: &Issue) -> bool {
    let codes = [
        codes::UNKNOWN_TARGET,
        codes::UNDEFINED_POLICY,
        codes::NOT_IN_FORCE,
        codes::NO_SECRET_STORE,
        codes::SECRET_UNREADABLE,
    ];
    codes.iter().any(|code| code.id == issue.code)
}

impl<'a> AppGroup<'a> {
    fn components(&self) -> impl Iterator<Item = &'a Component> + use<'a> {
        self.resources.iter().filter_map(|resource| match &resource.body {
            Body::Component(component) => Some(&**component),
            _ => None,
        })
    }

    /// The configurations of its apps, each once. Without apps, those among the resources.
    fn configurations(&self) -> Vec<&'a Configuration> {
        if self.apps.is_empty() {
            let bodies = self.resources.iter().map(|resource| &resource.body);
            return bodies
                .filter_map(|body| {
                    if let Body::Configuration(configuration) = body {
                        Some(&**configuration)
                    } else {
                        None
                    }
                })
                .collect();
        }

        let mut seen = BTreeSet::new();
        self.apps
            .iter()
            .map(|app| app.configuration)
            .filter(|configuration| seen.insert(&configuration.origins))
            .collect()
    }

    /// Whether one of its apps uses `resource`. A sidecar is not to complain about the documents of other apps.
    fn uses(&self, resource: &Resource) -> bool {
        let is_of_gateway = matches!(resource.body, Body::Gateway(_));
        let uses = |app: &App<'_>| {
            resource.applies_to(app.id, Some(app.namespace)) && (app.is_gateway || !is_of_gateway)
        };
        self.apps.is_empty() || self.apps.iter().any(|app| app.id.is_empty() || uses(app))
    }
}

/// The topic scopes of a broker, as far as they are written in its file.
fn topic_scopes(component: &Component) -> TopicScopes {
    let (values, _) =
        crate::resolve(component, &|_, _, _| Ok(String::new()), &|_| Some(String::new()));
    Settings::new(component, &values).topic_scopes().unwrap_or_default()
}
