//! Recognises files that are valid, but look like a deployment that has failed or is not finished.

use super::{Applied, EMPTIED_FOR};
use crate::resources::Loaded;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::World;
use outrigger_resources::{Body, Configuration, Resource, ValueSource};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

/// An access policy, or one of the policies on one path and method of a route.
#[derive(Default, PartialEq, Eq, PartialOrd, Ord)]
struct Guard<'a> {
    /// The name of its document.
    name: &'a str,
    path: &'a str,
    method: Option<&'a str>,
    /// The position of the policy among those of its rule.
    position: usize,
}

fn guards(resource: &Resource) -> Vec<Guard<'_>> {
    let name = resource.head().name.as_str();
    let route = match &resource.body {
        Body::WorkflowAccessPolicy(_) => return vec![Guard { name, ..Guard::default() }],
        Body::Gateway(route) => route,
        _ => return Vec::new(),
    };
    if route.tcp_policy().is_some() {
        return vec![Guard { name, ..Guard::default() }];
    }

    let mut guards = Vec::new();
    for rule in route.guarded_rules() {
        for position in 0..route.rule_options(rule).policies.len() {
            for matcher in &rule.matches {
                guards.push(Guard { name, path: &matcher.path, method: matcher.method, position });
            }
        }
    }
    guards
}

/// The documents of `old` with a guard that `new` lacks. Without a guard something is open, rather than missing.
pub(super) fn vanished_guards<'a>(old: &'a Loaded, new: &Loaded) -> Vec<&'a Resource> {
    let kept: BTreeSet<_> = new.resources.iter().flat_map(guards).collect();
    old.resources
        .iter()
        .filter(|resource| guards(resource).iter().any(|guard| !kept.contains(guard)))
        .collect()
}

/// Refuses resources in which a protection seems to be missing by accident.
pub(super) fn refuse_losses(applied: &Applied, loaded: &Loaded) -> Result<(), Failure> {
    // A template that fails may leave comments and `---`.
    let files: BTreeSet<_> =
        loaded.resources.iter().map(|resource| &resource.origin.file).collect();
    let is_emptied =
        |guard: &&Resource| !files.contains(&guard.origin.file) && guard.origin.file.exists();
    if let Some(guard) = vanished_guards(&applied.loaded, loaded).into_iter().find(is_emptied) {
        let what =
            format!("the file has no resource left, and had the protection {}", guard.head().name);
        let failure = Failure::new("OUTR-0158", Exit::Usage, what).at(guard.origin.file.display());
        return Err(failure.help("write it again, or delete it to remove the protection"));
    }
    Ok(())
}

/// How the files of an app end.
pub(super) fn endings(loaded: &Loaded, configurations: &[PathBuf]) -> BTreeMap<PathBuf, Ending> {
    let files = loaded
        .resources
        .iter()
        .map(|resource| &*resource.origin.file)
        .chain(configurations.iter().map(PathBuf::as_path));
    BTreeSet::from_iter(files).into_iter().map(|file| (file.to_owned(), Ending::of(file))).collect()
}

/// How a file ends, from the most suspicious on.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Ending {
    /// With a key that has no value, or before the `spec` of a Configuration.
    BeforeValue,
    WithinLine,
    AfterLine,
}

impl Ending {
    fn of(file: &Path) -> Self {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        let last =
            text.lines().map(str::trim).rfind(|line| !line.is_empty() && !line.starts_with('#'));
        if !text.contains("spec:") && !text.contains("\"spec\"")
            || last.is_some_and(|line| line.ends_with(':'))
        {
            Self::BeforeValue
        } else if text.ends_with('\n') {
            Self::AfterLine
        } else {
            Self::WithinLine
        }
    }
}

/// Refuses a file whose protections change while it ends more abruptly than the one in force, as a half-written file does.
pub(super) fn refuse_cut_files(
    applied: &Applied,
    loaded: &Loaded,
    configuration: &Configuration,
) -> Result<(), Failure> {
    let mut changed = Vec::from_iter(
        vanished_guards(&applied.loaded, loaded).into_iter().map(|guard| &*guard.origin.file),
    );
    let now = BTreeMap::from_iter(protections(loaded));
    for (component @ (file, _), had) in protections(&applied.loaded) {
        if let Some(has) = now.get(&component)
            && had.iter().any(|entry| !has.contains(entry))
        {
            changed.push(file);
        }
    }

    if restrictions(&applied.configuration) != restrictions(configuration) {
        changed.extend(applied.sidecar.settings().configuration.iter().map(PathBuf::as_path));
    }

    let is_cut = |file: &&Path| {
        file.exists() && applied.endings.get(*file).is_some_and(|before| Ending::of(file) < *before)
    };
    let Some(file) = changed.into_iter().find(is_cut) else { return Ok(()) };
    let failure = Failure::new(
        "OUTR-0158",
        Exit::Usage,
        "the file seems to be cut off, and a protection would change",
    );
    Err(failure.at(file.display()).help("write the rest; if it is whole, end it with a value and a line break, as in `spec: {}` or `metadata: []`"))
}

type Protections<'a> = Vec<(&'static str, Option<&'a ValueSource>)>;

/// The protections of each component, by its file and name.
fn protections(of: &Loaded) -> impl Iterator<Item = ((&Path, &str), Protections<'_>)> {
    of.resources.iter().filter_map(|resource| {
        let Body::Component(component) = &resource.body else { return None };
        let with_value = |name| (name, component.entry(name).map(|entry| &entry.value));
        Some((
            (&*component.origin.file, &*component.head.name),
            component.protections().into_iter().map(with_value).collect(),
        ))
    })
}

fn restrictions(of: &Configuration) -> impl PartialEq {
    (
        &of.access_control,
        &of.api,
        &of.secret_scopes,
        &of.components_deny,
        &of.http_pipeline,
        &of.app_http_pipeline,
    )
}

/// Whether a file with resources in force has been emptied just now. One that stays empty must not delay every later reload.
pub(super) fn has_emptied_file(apps: &[Applied], world: &dyn World) -> bool {
    let resources = apps.iter().flat_map(|applied| &applied.loaded.resources);
    let files: BTreeSet<_> = resources.map(|resource| &resource.origin.file).collect();
    let now = UNIX_EPOCH + Duration::from_millis(world.host_wall().0);
    let is_recent = |modified| now.duration_since(modified).unwrap_or_default() < EMPTIED_FOR;
    files.into_iter().any(|file| {
        file.metadata()
            .is_ok_and(|metadata| metadata.len() == 0 && metadata.modified().is_ok_and(is_recent))
    })
}
