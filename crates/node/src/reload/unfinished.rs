//! Recognises files that are valid, but look like a deployment that has failed or is not finished.

use super::{Applied, EMPTIED_FOR};
use crate::resources::Loaded;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::World;
use outrigger_resources::{Body, Component, Configuration, Resource};
use std::{
    collections::{BTreeMap, BTreeSet},
    path::{Path, PathBuf},
    time::{Duration, UNIX_EPOCH},
};

/// The documents of `old` with a guard that `new` lacks. Without a guard something is open, rather than missing.
pub(super) fn vanished_guards<'a>(old: &'a Loaded, new: &Loaded) -> Vec<&'a Resource> {
    /// The name of an access policy, or that of a route with each of its guarded paths and methods.
    fn guards(resource: &Resource) -> Vec<(&str, &str, Option<&str>)> {
        let name = resource.head().name.as_str();
        match &resource.body {
            Body::WorkflowAccessPolicy(_) => vec![(name, "", None)],
            Body::Gateway(route) => route
                .guarded_rules()
                .flat_map(|rule| &rule.matches)
                .map(|one| (name, &*one.path, one.method))
                .collect(),
            _ => Vec::new(),
        }
    }
    let kept: BTreeSet<_> = new.resources.iter().flat_map(guards).collect();
    old.resources
        .iter()
        .filter(|resource| guards(resource).iter().any(|guard| !kept.contains(guard)))
        .collect()
}

/// Refuses resources in which a component or a protection seems to be missing by accident.
pub(super) fn refuse_losses(known: &Applied, loaded: &Loaded) -> Result<(), Failure> {
    // A file is often away for a moment during a deployment. Writes must not go to another store meanwhile.
    if let Some(name) = loaded.component_names(true).find(|name| known.declared.contains(*name)) {
        let what = format!("the component {name} would be replaced by the default one");
        let help = "put its file back, or restart the runtime to use the default components";
        return Err(Failure::new("OUTR-0015", Exit::Usage, what).help(help));
    }
    // A template that fails may leave comments and `---`.
    let files: BTreeSet<_> =
        loaded.resources.iter().map(|resource| &resource.origin.file).collect();
    let is_emptied =
        |guard: &&Resource| !files.contains(&guard.origin.file) && guard.origin.file.exists();
    if let Some(guard) = vanished_guards(&known.loaded, loaded).into_iter().find(is_emptied) {
        let what =
            format!("the file has no resource left, and had the protection {}", guard.head().name);
        let failure = Failure::new("OUTR-0158", Exit::Usage, what).at(guard.origin.file.display());
        return Err(failure.help("write it again, or delete it to remove the protection"));
    }
    refuse_cut_components(&known.loaded, loaded)
}

/// Refuses a component that has lost a protection, if its file ends in the middle of a setting.
fn refuse_cut_components(old: &Loaded, new: &Loaded) -> Result<(), Failure> {
    fn components(of: &Loaded) -> impl Iterator<Item = ((&Path, &str), &Component)> {
        of.resources.iter().filter_map(|resource| match &resource.body {
            Body::Component(it) => Some(((&*it.origin.file, &*it.head.name), &**it)),
            _ => None,
        })
    }
    let before = BTreeMap::from_iter(components(old));
    // A cut leaves only the last document of a file incomplete.
    let last = BTreeMap::from_iter(components(new).map(|((file, _), component)| (file, component)));
    for (file, component) in last {
        let name = &*component.head.name;
        let kept = component.protections();
        let had = before.get(&(file, name)).map(|it| it.protections()).unwrap_or_default();
        if let Some(lost) = had.iter().find(|it| !kept.contains(it))
            && ends_with_key(file)
        {
            let what = format!(
                "the file ends with a key that has no value, and the component {name} would lose {lost}"
            );
            let failure = Failure::new("OUTR-0158", Exit::Usage, what).at(file.display());
            return Err(failure.help("write the rest of the file, or remove its last line if the protection is meant to go"));
        }
    }
    Ok(())
}

fn ends_with_key(file: &Path) -> bool {
    let text = std::fs::read_to_string(file).unwrap_or_default();
    let last = text.lines().map(str::trim).rfind(|line| !line.is_empty() && !line.starts_with('#'));
    last.is_some_and(|line| line.ends_with(':') || line.starts_with("- name:"))
}

/// Refuses a change of restrictions while a file of the configuration ends before its settings, as a half-written one does.
pub(super) fn refuse_cut_configuration(
    known: &Applied,
    new: &Configuration,
) -> Result<(), Failure> {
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
    let lacks_spec = |file: &&PathBuf| {
        let text = std::fs::read_to_string(file).unwrap_or_default();
        outrigger_resources::plain_value(&text)
            .is_ok_and(|it| it["kind"] == "Configuration" && it["spec"].is_null())
    };
    match known.sidecar.settings().configuration.iter().find(lacks_spec) {
        Some(file) if restrictions(&known.configuration) != restrictions(new) => {
            let what = "the configuration has no spec, and its restrictions would change";
            let failure = Failure::new("OUTR-0158", Exit::Usage, what).at(file.display());
            Err(failure
                .help("write the rest of the file, or `spec: {}` if it is meant to be empty"))
        }
        _ => Ok(()),
    }
}

/// Whether a file with resources in force has been emptied just now. One that stays empty must not delay every later reload.
pub(super) fn has_emptied_file(known: &[Applied], world: &dyn World) -> bool {
    let resources = known.iter().flat_map(|it| &it.loaded.resources);
    let files: BTreeSet<_> = resources.map(|it| &it.origin.file).collect();
    let now = UNIX_EPOCH + Duration::from_millis(world.wall().0);
    let is_recent = |modified| now.duration_since(modified).unwrap_or_default() < EMPTIED_FOR;
    files.into_iter().any(|file| {
        file.metadata().is_ok_and(|it| it.len() == 0 && it.modified().is_ok_and(is_recent))
    })
}
