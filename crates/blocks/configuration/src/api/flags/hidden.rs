//! Reports flags that an app does not find, because another of its configuration components sorts before theirs.
//!
//! The app is not switched to those flags: they may be another app's, and the choice would change with every first or last flag.

use crate::api::ConfigurationComponent;
use outrigger_server::{
    Components, Host,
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
    let mut stores = components.of::<ConfigurationComponent>().values();
    let Some(used) = stores.next().filter(|store| has_flags(store) == Some(false)) else {
        return Vec::new();
    };
    let used = &used.name;
    let app = host.storage_name();
    let problem = |hidden: &str| {
        let what = format!("the app does not find the feature flags of the component {hidden}");
        let cause = format!(
            "it reads flags from {used}, whose name sorts first, and which has none. Give {used} a name that sorts after {hidden}, or set the flags again"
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

/// `None` until the flags are loaded.
fn has_flags(store: &ConfigurationComponent) -> Option<bool> {
    store.flags.cached().map(|flags| flags.iter().next().is_some())
}
