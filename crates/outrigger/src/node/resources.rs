//! Finds and loads an app's resource files, with default components where there are none.

use crate::{
    failure::{Exit, Failure},
    settings::app::AppSettings,
};
use outrigger_resources::{Body, Component, Issue, Origin, Resource, Severity, excerpt, spellings};
use std::{
    collections::{BTreeMap, BTreeSet},
    fs,
    path::{Path, PathBuf},
    sync::{Arc, Mutex, PoisonError},
};

/// Folders that are looked for when none is named.
const FOLDERS: [&str; 2] = ["resources", "components"];

/// Where the default components stand.
const DEFAULTS_FILE: &str = "(defaults)";

/// What an app has when it brings no components: a store, a broker, locks, configuration, and its own variables as secrets.
const DEFAULTS: [(&str, &str); 5] = [
    ("statestore", "state.outrigger"),
    ("pubsub", "pubsub.outrigger"),
    ("lockstore", "lock.outrigger"),
    ("configstore", "configuration.outrigger"),
    ("secretstore", "secretstores.local.env"),
];

/// The paths to read: those asked for, else the first of `resources` and `components` that is in `folder`, else what
/// `dapr init` has left in the home folder.
pub(crate) fn resource_paths(asked: &[PathBuf], folder: &Path) -> Vec<PathBuf> {
    if !asked.is_empty() {
        return asked.to_vec();
    }
    let here = FOLDERS.iter().map(|name| folder.join(name));
    here.chain(of_home("components")).find(|path| path.is_dir()).into_iter().collect()
}

/// Finds the resources and the configuration of an app of `folder` that names none.
pub(crate) fn find_resources(settings: &mut AppSettings, folder: &Path) {
    settings.resources = resource_paths(&settings.resources, folder);
    if settings.configuration.is_empty() {
        settings.configuration.extend(of_home("config.yaml").filter(|path| path.is_file()));
    }
}

/// Whether something stands in a file that Dapr's CLI has left in the home folder.
pub(super) fn is_of_home(origin: &Origin) -> bool {
    of_home("").is_some_and(|home| origin.file.starts_with(home))
}

/// What Dapr's CLI keeps under `name` in the home folder.
fn of_home(name: &str) -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(".dapr").join(name))
}

/// What was read.
#[derive(Clone, Debug)]
pub(crate) struct Loaded {
    pub(crate) resources: Vec<Resource>,
    pub(crate) issues: Vec<Issue>,
    /// Whether these are the defaults.
    pub(crate) defaults: bool,
}

/// What was read since the last reload. Ten apps that share a folder read it once, and all of them see the same.
#[derive(Debug)]
pub(super) struct Cache {
    read: Mutex<BTreeMap<Vec<PathBuf>, Arc<Loaded>>>,
    /// Whether apps that bring no components get the defaults.
    defaults: bool,
}

impl Cache {
    pub(super) fn new(defaults: bool) -> Self {
        Self { read: Mutex::default(), defaults }
    }

    pub(super) fn read(&self, paths: &[PathBuf]) -> Arc<Loaded> {
        let mut cache = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        let read = || Arc::new(if self.defaults { read(paths) } else { read_only(paths) });
        let loaded = cache.entry(paths.to_vec()).or_insert_with(read);
        Arc::clone(loaded)
    }

    /// What was read and is for none of `apps`, which are all that there are: a line for each resource.
    pub(super) fn unused_by(&self, apps: &[&str]) -> BTreeSet<String> {
        let cache = self.read.lock().unwrap_or_else(PoisonError::into_inner);
        let heads = cache.values().flat_map(|loaded| loaded.resources.iter().map(Resource::head));
        let unused = heads.filter(|head| {
            !head.scopes.is_empty() && !head.scopes.iter().any(|scope| apps.contains(&&**scope))
        });
        let line = |name: &str, scopes: &[String]| {
            format!("{name} is for no app of the run file, but for {}", scopes.join(", "))
        };
        unused.map(|head| line(&head.name, &head.scopes)).collect()
    }

    pub(super) fn clear(&self) {
        self.read.lock().unwrap_or_else(PoisonError::into_inner).clear();
    }
}

/// Reads `paths` and no more.
fn read_only(paths: &[PathBuf]) -> Loaded {
    let (resources, issues) = outrigger_resources::load(paths);
    Loaded { resources, issues, defaults: false }
}

/// Reads `paths`, and adds the default components where there are none. Those of the home folder, which no setting names, take
/// the place of the defaults that have their names.
pub(crate) fn read(paths: &[PathBuf]) -> Loaded {
    let mut loaded = read_only(paths);
    let components =
        || loaded.resources.iter().filter(|one| matches!(one.body, Body::Component(_)));
    let from_home = paths.len() == 1 && paths.first() == of_home("components").as_ref();
    // Policies alone, say, do not take the state store away.
    loaded.defaults = components().next().is_none();
    if loaded.defaults || from_home {
        let mut defaults = defaults();
        defaults.retain(|one| components().all(|own| own.head().name != one.head().name));
        loaded.resources.extend(defaults);
    }
    loaded
}

fn defaults() -> Vec<Resource> {
    let documents = DEFAULTS.map(|(name, kind)| {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\n\
             spec: {{type: {kind}, version: v1}}\n"
        )
    });
    outrigger_resources::parse(Path::new(DEFAULTS_FILE), documents.join("---\n").as_bytes()).0
}

/// Whether a component is one of the defaults, which no file says.
pub(super) fn is_default(component: &Component) -> bool {
    *component.origin.file == *Path::new(DEFAULTS_FILE)
}

impl Loaded {
    /// The errors among the issues as one failure.
    ///
    /// # Errors
    /// When there is one.
    pub(crate) fn check(&self) -> Result<(), Failure> {
        check(&self.issues, |count| {
            Failure::new("OUTR-0016", Exit::Usage, format!("{count} resources cannot be used"))
        })
    }

    /// What to tell of files that no setting names.
    pub(crate) fn said_at_start(&self, app: &AppSettings) -> Vec<String> {
        let home = of_home("");
        let paths = app.resources.iter().chain(&app.configuration);
        let found = paths.filter(|path| home.as_ref().is_some_and(|home| path.starts_with(home)));
        found
            .map(|path| format!("{} is in use, since no flag names another", path.display()))
            .collect()
    }

    /// The components that apply to an app.
    pub(crate) fn components<'a>(
        &'a self,
        app_id: &'a str,
        namespace: &'a str,
    ) -> Vec<&'a Component> {
        let component = |body: &'a Body| match body {
            Body::Component(found) => Some(&**found),
            _ => None,
        };
        self.applying(app_id, namespace).filter_map(component).collect()
    }

    /// The resources that apply to an app.
    pub(crate) fn applying<'a>(
        &'a self,
        app_id: &'a str,
        namespace: &'a str,
    ) -> impl Iterator<Item = &'a Body> + 'a {
        let namespace = Some(namespace).filter(|namespace| !namespace.is_empty());
        self.resources
            .iter()
            .filter(move |resource| resource.applies_to(app_id, namespace))
            .map(|resource| &resource.body)
    }
}

impl From<&Issue> for Failure {
    fn from(issue: &Issue) -> Self {
        let failure = Self::new(issue.code, Exit::Usage, issue.message.clone()).at(&issue.origin);
        let failure = failure.shown(&issue.origin);
        if issue.remedy.is_empty() { failure } else { failure.help(issue.remedy.clone()) }
    }
}

impl From<Issue> for Failure {
    fn from(issue: Issue) -> Self {
        Self::from(&issue)
    }
}

/// Fails when there are errors among `issues`. One mistake speaks for itself; several are listed under one heading, so
/// that they can be fixed in one go.
pub(crate) fn check(
    issues: &[Issue],
    heading: impl FnOnce(usize) -> Failure,
) -> Result<(), Failure> {
    let errors: Vec<&Issue> =
        issues.iter().filter(|issue| issue.severity == Severity::Error).collect();
    match errors.as_slice() {
        [] => Ok(()),
        [one] => Err((*one).into()),
        several => Err(several.iter().fold(heading(several.len()), |whole, issue| {
            // As a compiler shows it, with its line and a caret.
            let source = source(&issue.origin);
            whole.why(outrigger_resources::render(issue, &source).trim_end())
        })),
    }
}

/// The text of the file that `origin` stands in, as well as it can be read.
fn source(origin: &Origin) -> String {
    let bytes = fs::read(&origin.file).unwrap_or_default();
    let text = spellings::text(&bytes).unwrap_or_else(|_| String::from_utf8_lossy(&bytes));
    text.into_owned()
}

impl Failure {
    /// With the line that `origin` names, and a caret below it.
    pub(crate) fn shown(self, origin: &Origin) -> Self {
        match excerpt(origin, &source(origin)) {
            Some(lines) => self.why(lines),
            None => self,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::{Cache, read};

    #[test]
    fn resources_without_a_component_leave_the_defaults() {
        let folder = tempfile::tempdir().unwrap();
        let file = folder.path().join("resources.yaml");
        let with = |text: &str| {
            std::fs::write(&file, text).unwrap();
            let loaded = read(&[folder.path().to_owned()]);
            assert!(loaded.issues.is_empty(), "{:?}", loaded.issues);
            (loaded.resources.len(), loaded.components("any", "").len())
        };
        let policies =
            "apiVersion: dapr.io/v1alpha1\nkind: Resiliency\nmetadata: {name: r}\nspec: {}\n";
        assert_eq!(with(policies), (6, 5));
        let own = "---\napiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: own}\nspec: {type: state.outrigger, version: v1}\n";
        assert_eq!(with(&format!("{policies}{own}")), (2, 1));
    }

    #[test]
    fn without_defaults_there_is_what_the_files_say() {
        let folder = tempfile::tempdir().unwrap();
        let paths = [folder.path().to_owned()];
        let with = |defaults| Cache::new(defaults).read(&paths).components("any", "").len();
        assert_eq!((with(true), with(false)), (5, 0));
        assert_eq!(Cache::new(false).read(&[]).resources.len(), 0);
    }

    #[test]
    fn what_no_app_may_use_is_told() {
        let folder = tempfile::tempdir().unwrap();
        let scoped = "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {name: store}\nspec: {type: state.outrigger, version: v1}\nscopes: [helo]\n";
        std::fs::write(folder.path().join("store.yaml"), scoped).unwrap();
        let cache = Cache::new(true);
        cache.read(&[folder.path().to_owned()]);
        let unused = cache.unused_by(&["one", "two"]);
        assert!(
            unused.iter().eq(["store is for no app of the run file, but for helo"]),
            "{unused:?}"
        );
        assert!(cache.unused_by(&["one", "helo"]).is_empty());
    }

    #[test]
    fn the_defaults_are_well_formed_and_apply_to_every_app() {
        let loaded = read(&[]);
        assert!(loaded.issues.is_empty() && loaded.defaults, "{:?}", loaded.issues);
        let names: Vec<_> =
            loaded.components("any", "ns").iter().map(|c| c.head.name.clone()).collect();
        assert_eq!(names, ["statestore", "pubsub", "lockstore", "configstore", "secretstore"]);
    }
}
