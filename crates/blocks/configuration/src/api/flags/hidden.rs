//! Reports flags that an app does not find, because their component was renamed, or another one sorts before it.
//!
//! The app is not switched to those flags: they may be another app's, and the choice would change with every first or last flag.

use super::choice::{self, SETTING};
use crate::api::ConfigurationComponent;
use outrigger_server::{
    Components, Host,
    factory::Assembly,
    problems::{ListedProblem, Severity, command_line},
};

/// Loads the flags that [`problems`] compares.
pub(crate) fn preload(components: &Components) {
    let stores = components.of::<ConfigurationComponent>();
    if stores.len() > 1 {
        stores.values().for_each(|store| store.flags.preload());
    }
}

/// A warning for each component with flags, if the component from which the app reads flags has none.
pub(crate) fn problems(host: &Host) -> Vec<ListedProblem> {
    let components = host.components.load();
    if choice::explicit(&components).is_some() {
        return Vec::new();
    }

    let mut stores = components.of::<ConfigurationComponent>().values();
    let Some(used) = stores.next().filter(|store| has_flags(store) == Some(false)) else {
        return Vec::new();
    };
    let used = &used.name;
    let app = host.storage_name();
    let problem = |hidden: &str| {
        let what = format!("the app does not find the feature flags of the component {hidden}");
        let cause = format!(
            "it reads flags from {used}, whose name sorts first, and which has none. Give {hidden} the entry {SETTING} with the value {hidden}, or set the flags again"
        );
        ListedProblem::new(Severity::Warning, "flags-hidden", &app, what)
            .cause(cause)
            .next(command_line("flag list", &[], Some(&app)))
            .about("component", hidden)
    };

    stores
        .filter(|store| has_flags(store) == Some(true))
        .map(|store| problem(&store.name))
        .collect()
}

/// The warning for a reload that takes the app away from the flags that it has been using. A start cannot tell them from another app's.
pub(crate) fn reload_notice(assembly: &Assembly<'_>) -> Option<String> {
    let before = choice::in_use(assembly.previous?)?;
    let old = before.flags.store_name();
    let new = choice::in_use(&assembly.built)?.flags.store_name();
    if old == new || has_flags(before) != Some(true) {
        return None;
    }
    Some(format!(
        "the app now reads the feature flags of {new}, and no longer those of {old}. To keep them, give a configuration component the entry {SETTING} with the value {old}"
    ))
}

/// `None` until the flags are loaded.
fn has_flags(store: &ConfigurationComponent) -> Option<bool> {
    store.flags.cached().map(|flags| flags.iter().next().is_some())
}
