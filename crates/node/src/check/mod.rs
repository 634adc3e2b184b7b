//! Reads the files of a system without starting it, and without connecting to anything.
//!
//! [`check`] finds what shows without building the components. A running node needs only the part that no single app can see, and
//! repeats that at each reload (`running.rs`). With `--strict-resources` it runs the whole check.

mod components;
mod running;

pub use crate::components::backend::unsupported_type;
pub use components::written_settings;
pub use outrigger_settings::Strictness;
pub(crate) use running::{Watched, list_as_problem, refuse_errors};

use crate::{
    BLOCKS,
    components::{
        facilities::variables,
        gateway::{NO_ROUTES, compile_routes},
    },
    resource_cache::Cache,
    resources::Loaded,
};
use futures_util::FutureExt;
use outrigger_command::Environment;
use outrigger_resources::{
    Body, Configuration, Issue, Origin, Resource, Settings, Severity, codes,
    system::{self, App, AppGroup, ComponentSource, Extent, InForce, System},
};
use outrigger_secrets::{Metadata, Secret, api::factory::open_local};
use outrigger_server::middleware::MiddlewareContext;
use outrigger_settings::app::AppSettings;
use std::{
    collections::{BTreeMap, BTreeSet, VecDeque},
    fs::DirEntry,
    net::{Ipv4Addr, SocketAddr},
    path::{Path, PathBuf},
    sync::Arc,
};

/// The id that a gateway has unless it is given another.
pub const GATEWAY_ID: &str = "gateway";
/// The code of a reference to a variable that is not set.
pub(crate) const VARIABLE_NOT_SET: &str = "OUTR-0127";

/// What is checked.
#[derive(Clone, Debug, Default)]
pub struct Subject {
    /// The apps. One with an empty id stands for any app that reads its files.
    pub apps: Vec<AppSettings>,
    /// Whether only the resources of `apps` are known, and not which configurations they are started with.
    pub is_folder_only: bool,
    /// The ids of further apps, whose files are not at hand.
    pub other_apps: Vec<String>,
    /// Whether there can be still more.
    pub extent: Extent,
}

/// The result of [`check`].
#[derive(Debug, Default)]
pub struct Checked {
    /// How many documents were read.
    pub documents: usize,
    /// What is wrong, in the order of the files. With an error among them, the start is refused.
    pub findings: Vec<Issue>,
    /// What is allowed and restricted.
    pub in_force: Vec<InForce>,
}

/// Checks the files of `subject`.
pub fn check(subject: &Subject, environment: &Environment, context: &MiddlewareContext) -> Checked {
    check_with(Strictness::Lenient, subject, environment, context)
}

/// Checks the files of `subject` for a start with this strictness.
pub fn check_with(
    strictness: Strictness,
    subject: &Subject,
    environment: &Environment,
    context: &MiddlewareContext,
) -> Checked {
    let files = Files::read(subject, strictness, environment, &Cache::of_command(environment));
    let configurations =
        files.configurations.values().flat_map(|(configuration, _)| &configuration.origins);
    let resources = files.groups.iter().flat_map(|group| group.loaded.written());
    let documents: BTreeSet<_> =
        resources.map(|resource| &resource.origin).chain(configurations).collect();
    let mut findings = files.findings_of_each_app(environment, context);
    // A refused document is missing from the rest, and each use of its name would be one more finding.
    if !files.has_errors() {
        findings.extend(files.system().findings());
    }

    let mut notices = BTreeSet::new();
    for group in &files.groups {
        let of_routes = route_findings(group, context);
        findings.extend(of_routes.issues);
        notices.extend(of_routes.notices);
    }
    system::sort(&mut findings);
    strictness.apply(&mut findings);

    // Even a strict start only prints these, so they stay warnings.
    findings.extend(notices.into_iter().map(gateway_warning));
    let mut in_force: Vec<_> =
        subject.apps.iter().filter(|app| !app.id.is_empty()).map(tokens).collect();
    in_force.splice(..0, files.system().in_force());
    Checked { documents: documents.len(), findings, in_force }
}

/// The variables that look as if they gave `app` a token, and do not.
pub(crate) fn token_findings(environment: &Environment, app: &AppSettings) -> Vec<Issue> {
    let issue = |message| Issue {
        severity: Severity::Warning,
        code: "OUTR-0002",
        origin: Origin::file(Path::new(
            format!("the environment of the app {}", app.id).trim_end(),
        )),
        message,
        remedy: "Correct the variable, or remove it.".to_owned(),
    };
    outrigger_settings::secrets::warnings(environment, app).into_iter().map(issue).collect()
}

/// Which tokens the runtime of `app` would ask for, if it were started in this environment.
fn tokens(app: &AppSettings) -> InForce {
    let shown = |is_set| if is_set { "set" } else { "none" };
    let rule = format!(
        "API token: {}; admin token: {}",
        shown(app.api.api_token.is_some()),
        shown(app.api.admin_token.is_some())
    );
    InForce { area: "tokens", subject: app.id.clone(), rule }
}

/// The files of a [`Subject`], each read once.
struct Files<'a> {
    subject: &'a Subject,
    groups: Vec<Group<'a>>,
    /// Whether they are from the Kubernetes controller.
    are_fed: bool,
    /// By the paths of their files.
    configurations: BTreeMap<&'a [PathBuf], (Configuration, Vec<Issue>)>,
}

/// Apps that read the same resource files. There is at least one.
struct Group<'a> {
    apps: Vec<&'a AppSettings>,
    loaded: Arc<Loaded>,
    /// The resources in the subfolders of their folders.
    unread: Vec<Resource>,
    /// The content of the secret stores that are a file or the environment, by name, or why it cannot be read.
    local_secrets: BTreeMap<String, Result<BTreeMap<String, Secret>, Issue>>,
}

impl<'a> Files<'a> {
    fn read(
        subject: &'a Subject,
        strictness: Strictness,
        environment: &Environment,
        cache: &Cache,
    ) -> Self {
        let env = |name: &str| environment.get(name).map(str::to_owned);
        let mut configurations = BTreeMap::new();
        let mut by_paths = BTreeMap::<_, Vec<_>>::new();
        for app in &subject.apps {
            by_paths.entry(&app.resources).or_default().push(app);
            let load = || {
                outrigger_resources::load_configuration(
                    &app.configuration,
                    &env,
                    BLOCKS.api_names(),
                )
            };
            configurations.entry(app.configuration.as_slice()).or_insert_with(load);
        }

        let mut groups: Vec<_> = by_paths
            .into_iter()
            .map(|(paths, apps)| Group::new(apps, cache.read(paths), environment))
            .collect();
        let is_sidecar = subject.extent == Extent::Partial
            && subject.apps.iter().any(|app| !app.id.is_empty() && app.gateway.is_none());

        // A sidecar cannot know whether a subfolder is that of another app. If it is strict, only scopes can tell it so.
        if !is_sidecar || strictness == Strictness::Strict {
            let read: BTreeSet<_> = subject.apps.iter().flat_map(|app| &app.resources).collect();
            for group in &mut groups {
                let folders = group.apps[0]
                    .resources
                    .iter()
                    .flat_map(|folder| subfolders(folder, strictness));
                group.unread = folders
                    .filter(|folder| !read.contains(folder))
                    .flat_map(|folder| outrigger_resources::load(&[folder]).0)
                    .filter(|resource| {
                        !is_sidecar
                            || !matches!(resource.body, Body::Gateway(_))
                                && group.user_of(resource).is_some()
                    })
                    .collect();
            }
        }
        Self { subject, groups, are_fed: cache.feed.is_some(), configurations }
    }

    /// The issues that each file has alone.
    fn issues(&self) -> impl Iterator<Item = &Issue> {
        let of_resources = self.groups.iter().flat_map(|group| &group.loaded.issues);
        let of_configurations = self.configurations.values().flat_map(|(_, issues)| issues);
        of_resources.chain(of_configurations)
    }

    fn has_errors(&self) -> bool {
        self.issues().any(|issue| issue.severity == Severity::Error)
    }

    /// What is wrong with the files, the components and the tokens of the apps, each taken alone.
    fn findings_of_each_app(
        &self,
        environment: &Environment,
        context: &MiddlewareContext,
    ) -> Vec<Issue> {
        let mut findings: Vec<_> = self.issues().cloned().collect();
        for group in self.groups.iter().filter(|group| group.loaded.check().is_ok()) {
            findings.extend(components::findings(group, self, environment, context));
        }
        findings.extend(self.subject.apps.iter().flat_map(|app| token_findings(environment, app)));
        findings
    }

    fn configuration_of(&self, app: &'a AppSettings) -> &Configuration {
        &self.configurations[app.configuration.as_slice()].0
    }

    fn system(&self) -> System<'_> {
        let mut groups = Vec::new();
        for Group { apps, loaded, unread, local_secrets } in &self.groups {
            let apps = apps.iter().map(|app| App {
                id: &app.id,
                namespace: &app.namespace,
                is_gateway: app.gateway.is_some(),
                configuration: self.configuration_of(app),
            });

            let secrets = local_secrets.iter().filter_map(|(name, store)| {
                Some((name.clone(), store.as_ref().ok()?.keys().cloned().collect()))
            });
            groups.push(AppGroup {
                apps: if self.subject.is_folder_only { Vec::new() } else { apps.collect() },
                resources: &loaded.resources,
                unread,
                components: if loaded.defaults {
                    ComponentSource::Defaults
                } else {
                    ComponentSource::Files
                },
                secrets: secrets.collect(),
            });
        }

        System {
            groups,
            other_apps: &self.subject.other_apps,
            extent: self.subject.extent,
            apis: BLOCKS.api_versions(),
        }
    }
}

/// The first of the visible folders in `folder`, and with `Strict` of those further down. The resources may be at the root of a
/// project, with any number of them.
fn subfolders(folder: &Path, strictness: Strictness) -> Vec<PathBuf> {
    const SUBFOLDERS_MAX: usize = 64;
    let mut found = Vec::new();
    let mut waiting = VecDeque::from_iter(visible_folders_in(folder));
    while found.len() < SUBFOLDERS_MAX
        && let Some(next) = waiting.pop_front()
    {
        if strictness == Strictness::Strict {
            waiting.extend(visible_folders_in(&next));
        }
        found.push(next);
    }
    found
}

fn visible_folders_in(folder: &Path) -> BTreeSet<PathBuf> {
    let entries = std::fs::read_dir(folder).into_iter().flatten().flatten();
    let is_visible_folder = |entry: &DirEntry| {
        // In a mounted ConfigMap, a subfolder is a link.
        entry.path().is_dir() && !entry.file_name().as_encoded_bytes().starts_with(b".")
    };
    entries.filter(is_visible_folder).map(|entry| entry.path()).collect()
}

impl<'a> Group<'a> {
    fn new(apps: Vec<&'a AppSettings>, loaded: Arc<Loaded>, environment: &Environment) -> Self {
        let mut group = Self {
            apps,
            loaded: Arc::clone(&loaded),
            unread: Vec::new(),
            local_secrets: BTreeMap::new(),
        };

        for resource in &loaded.resources {
            let Body::Component(store) = &resource.body else { continue };
            if store.block() != "secretstores" {
                continue;
            }
            let Some(app) = group.user_of(resource) else { continue };

            let env = |name: &str| environment.get(name).map(str::to_owned);
            let (values, _) =
                outrigger_resources::resolve(store, &|_, _, _| Ok(String::new()), &env);
            let variables = variables(app, environment, store);
            let secrets =
                match open_local(store, &Settings::new(store, &values), &app.folder, variables) {
                    Ok(None) => continue,
                    // A local store has its secrets in memory, and answers at once.
                    Ok(Some(opened)) => Ok(opened
                        .bulk(&Metadata::new())
                        .now_or_never()
                        .and_then(Result::ok)
                        .unwrap_or_default()),
                    Err(failure) => Err(failure.into_issue(&store.origin)),
                };
            group.local_secrets.insert(store.head.name.clone(), secrets);
        }
        group
    }

    fn gateway(&self) -> Option<&'a AppSettings> {
        self.apps.iter().copied().find(|app| app.gateway.is_some())
    }

    /// The first of the apps that gets `resource`.
    fn user_of(&self, resource: &Resource) -> Option<&'a AppSettings> {
        self.apps
            .iter()
            .copied()
            .find(|app| app.id.is_empty() || resource.applies_to(&app.id, Some(&app.namespace)))
    }
}

/// What a gateway says about its routes when it starts.
#[derive(Default)]
struct RouteFindings {
    issues: Vec<Issue>,
    /// What has no effect.
    notices: Vec<String>,
}

fn gateway_warning(notice: String) -> Issue {
    Issue {
        severity: Severity::Warning,
        code: codes::BAD_ROUTE.id,
        origin: Origin::file(Path::new("the routes")),
        message: notice,
        remedy: "If that is not intended, correct the Gateway or its routes.".to_owned(),
    }
}

/// What a gateway would say about the routes of `group`.
fn route_findings(group: &Group<'_>, context: &MiddlewareContext) -> RouteFindings {
    let mut ids = BTreeSet::from([GATEWAY_ID]);
    if let Some(gateway) = group.gateway() {
        ids = [gateway.id.as_str()].into();
    } else {
        // No gateway is known, so try each that the documents name.
        let documents = group
            .loaded
            .resources
            .iter()
            .filter(|resource| matches!(resource.body, Body::Gateway(_)));
        ids.extend(documents.flat_map(|resource| &resource.head().scopes).map(String::as_str));
    }

    let unused_address = SocketAddr::from((Ipv4Addr::LOCALHOST, 0));
    let namespace = &group.apps[0].namespace;
    let mut findings = RouteFindings::default();
    for id in ids {
        let (table, issues) =
            compile_routes(&group.loaded, id, namespace, unused_address, context, None);
        findings.issues.extend(issues);
        findings.notices.extend(table.notices);
    }

    if group.gateway().is_none() {
        // The ids were guesses, and a system needs no gateway.
        findings.notices.retain(|notice| notice != NO_ROUTES);
    }
    findings
}
