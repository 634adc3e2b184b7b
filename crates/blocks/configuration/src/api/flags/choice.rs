//! Which configuration component has an app's flags, and under which name they are stored.

use crate::api::ConfigurationComponent;
use outrigger_resources::Issue;
use outrigger_server::{
    Component, Components,
    factory::{Assembly, Spec},
};
use std::sync::Arc;

/// The entry that makes the flags independent of the names of components.
pub const SETTING: &str = "flagStore";

/// Stands under the name of the component that has the entry.
#[derive(Debug)]
struct Chosen;

impl Component for Chosen {}

/// Reads the entry, and returns the name under which the flags of the component are stored.
pub(crate) fn read(assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<String, Issue> {
    let Some(name) = spec.settings.text(SETTING) else { return Ok(spec.name.to_owned()) };
    if spec.component.literal(SETTING) != Some(name) {
        let why = "commands read it from the file, so write the name itself as its value";
        return Err(spec.settings.unusable(SETTING, why));
    }
    if let Some(other) = explicit(&assembly.built) {
        let why = format!("the component {} has it too; remove one of the two entries", other.name);
        return Err(spec.settings.unusable(SETTING, &why));
    }
    assembly.built.insert(spec.name.to_owned(), Arc::new(Chosen));
    Ok(name.to_owned())
}

/// The component that has the entry.
pub(super) fn explicit(components: &Components) -> Option<&Arc<ConfigurationComponent>> {
    let stores = components.of::<ConfigurationComponent>();
    components.of::<Chosen>().keys().find_map(|name| stores.get(name))
}

/// The component that has the entry, or else the one whose name sorts first.
pub(super) fn in_use(components: &Components) -> Option<&Arc<ConfigurationComponent>> {
    explicit(components).or_else(|| components.of::<ConfigurationComponent>().values().next())
}
