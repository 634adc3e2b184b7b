//! Finds and loads an app's resource files, with default components where there are none.

use crate::{BLOCKS, Node};
use outrigger_changes::Documents;
use outrigger_command::failure::{Exit, Failure, source};
use outrigger_connectors::pluggable::companion;
use outrigger_resources::{
    Body, Component, Configuration, Issue, Origin, Resource, Severity, codes,
};
use outrigger_settings::app::AppSettings;
use std::path::{Path, PathBuf};

/// Folders that are looked for when none is named.
const FOLDERS: [&str; 2] = ["resources", "components"];

/// The pseudo file name of the default components.
const DEFAULTS_FILE: &str = "(defaults)";

/// The components of an app that defines none: state store, broker, locks, configuration, and its variables as secrets.
pub(crate) const DEFAULTS: [(&str, &str); 5] = [
    ("statestore", "state.outrigger"),
    ("pubsub", "pubsub.outrigger"),
    ("lockstore", "lock.outrigger"),
    ("configstore", "configuration.outrigger"),
    ("secretstore", "secretstores.local.env"),
];

/// The paths to read: the given ones, else the first of `resources` and `components` that is in `folder`, else the
/// components that `dapr init` created in the home folder.
pub fn resource_paths(given: &[PathBuf], folder: &Path) -> Vec<PathBuf> {
    if !given.is_empty() {
        return given.to_vec();
    }
    let here = FOLDERS.iter().map(|name| folder.join(name));
    here.chain(dapr_home("components")).find(|path| path.is_dir()).into_iter().collect()
}

/// Fills in default resource and configuration paths for an app in `folder`.
pub fn find_resources(settings: &mut AppSettings, folder: &Path) {
    settings.resources = resource_paths(&settings.resources, folder);
    if settings.configuration.is_empty() {
        settings.configuration.extend(dapr_home("config.yaml").filter(|path| path.is_file()));
    }
}

/// Whether `origin` is in a file under `~/.dapr`.
pub(super) fn is_in_dapr_home(origin: &Origin) -> bool {
    dapr_home("").is_some_and(|home| origin.file.starts_with(home))
}

/// The path `~/.dapr/<name>`, where Dapr's CLI keeps its files.
fn dapr_home(name: &str) -> Option<PathBuf> {
    Some(std::env::home_dir()?.join(".dapr").join(name))
}

/// Loaded resources, with the issues found in their files.
#[derive(Clone, Debug)]
pub struct Loaded {
    /// The resources.
    pub resources: Vec<Resource>,
    /// The mistakes and warnings.
    pub issues: Vec<Issue>,
    /// Whether these are the defaults.
    pub defaults: bool,
}

/// Reads `paths`, without adding default components.
pub(super) fn read_without_defaults(paths: &[PathBuf]) -> Loaded {
    let (resources, mut issues) = outrigger_resources::load(paths);
    // The companion has aliases, which the parser takes for misspelt types.
    issues.retain(|issue| {
        issue.code != codes::UNKNOWN_TYPE.id || !issue.message.split(' ').any(companion::has_type)
    });
    Loaded { resources, issues, defaults: false }
}

/// Reads `paths`, and adds the default components if they define none. Components from the home folder only replace the
/// defaults of the same name.
pub fn read(paths: &[PathBuf]) -> Loaded {
    let mut loaded = read_without_defaults(paths);
    let components =
        || loaded.resources.iter().filter(|resource| matches!(resource.body, Body::Component(_)));
    let from_home = paths.len() == 1 && paths.first() == dapr_home("components").as_ref();

    // Other resources, such as policies, do not disable the defaults. Nor do the settings of workflows, which replace none.
    let is_of_workflows = |resource: &Resource| matches!(&resource.body, Body::Component(component) if component.type_name.starts_with("workflow."));
    loaded.defaults = components().all(is_of_workflows);
    if loaded.defaults || from_home {
        let mut defaults = built_in(&DEFAULTS);
        defaults.retain(|resource| components().all(|own| own.head().name != resource.head().name));
        loaded.resources.extend(defaults);
    }
    loaded
}

/// Components that no file declares, from their names and types.
pub(crate) fn built_in(components: &[(&str, &str)]) -> Vec<Resource> {
    let documents = components.iter().map(|(name, kind)| {
        format!(
            "apiVersion: dapr.io/v1alpha1\nkind: Component\nmetadata: {{name: {name}}}\n\
             spec: {{type: {kind}, version: v1}}\n"
        )
    });
    outrigger_resources::parse(
        Path::new(DEFAULTS_FILE),
        Vec::from_iter(documents).join("---\n").as_bytes(),
    )
    .0
}

/// Whether `component` is one of the built-in defaults.
pub(super) fn is_default(component: &Component) -> bool {
    *component.origin.file == *Path::new(DEFAULTS_FILE)
}

impl Loaded {
    /// The resources from files, without the default components.
    pub(super) fn written(&self) -> impl Iterator<Item = &Resource> {
        self.resources.iter().filter(|resource| *resource.origin.file != *Path::new(DEFAULTS_FILE))
    }

    /// The names of the default components, or of the others.
    pub(super) fn component_names(&self, defaults: bool) -> impl Iterator<Item = &str> {
        self.resources.iter().filter_map(move |resource| match &resource.body {
            Body::Component(component) if is_default(component) == defaults => {
                Some(&*component.head.name)
            }
            _ => None,
        })
    }

    /// Checks the issues for errors.
    ///
    /// # Errors
    /// When there is at least one; all are combined into one failure.
    pub fn check(&self) -> Result<(), Failure> {
        check(&self.issues, |count| {
            Failure::new("OUTR-0016", Exit::Usage, format!("{count} resources cannot be used"))
        })
    }

    /// A notice for each path of the home folder that `app` uses.
    pub(crate) fn home_folder_notices(&self, app: &AppSettings) -> Vec<String> {
        let home = dapr_home("");
        let paths = app.resources.iter().chain(&app.configuration);
        let found = paths.filter(|path| home.as_ref().is_some_and(|home| path.starts_with(home)));
        found
            .map(|path| format!("{} is in use, since no flag names another", path.display()))
            .collect()
    }

    /// What the planner needs of these resources for an app.
    pub(crate) fn documents<'a>(&'a self, app_id: &'a str, namespace: &'a str) -> Documents<'a> {
        // A pod's built-in secret store has no data, so it may always take over.
        let is_listed = |name: &&str| DEFAULTS.iter().any(|(default, _)| default == name);
        let declared = self.written().filter_map(|resource| match &resource.body {
            Body::Component(component) => Some(&**component),
            _ => None,
        });
        Documents {
            applying: self.applying(app_id, namespace).collect(),
            defaults: self.component_names(true).filter(is_listed).collect(),
            declared: declared.collect(),
        }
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
    pub fn applying<'a>(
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

/// Loads the configuration of an app, with its warnings.
pub(crate) fn configuration(
    node: &Node,
    settings: &AppSettings,
) -> Result<(Configuration, Vec<Issue>), Failure> {
    let env = |name: &str| node.environment.get(name).map(ToOwned::to_owned);
    let (mut configuration, issues) =
        outrigger_resources::load_configuration(&settings.configuration, &env, BLOCKS.api_names());
    if node.settings.paths_as_labels {
        configuration.metrics.increased_cardinality.get_or_insert(true);
    }
    check(&issues, |count| {
        let what = format!("the configuration cannot be used: {count} mistakes");
        Failure::new("OUTR-0016", Exit::Usage, what)
    })?;
    Ok((configuration, issues))
}

/// Fails if there are errors among `issues`. A single error is returned as it is; several are listed under `heading`,
/// so that they can be fixed together.
pub fn check(issues: &[Issue], heading: impl FnOnce(usize) -> Failure) -> Result<(), Failure> {
    let errors: Vec<&Issue> =
        issues.iter().filter(|issue| issue.severity == Severity::Error).collect();
    match errors.as_slice() {
        [] => Ok(()),
        [one] => Err((*one).into()),
        several => Err(several.iter().fold(heading(several.len()), |whole, issue| {
            // Rendered like a compiler error, with its line and a caret.
            let source = source(&issue.origin);
            whole.why(outrigger_resources::render(issue, &source).trim_end())
        })),
    }
}

#[cfg(test)]
mod tests {
    use super::read;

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
        assert_eq!(with(&own.replace("state.", "workflow.")), (6, 6));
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
