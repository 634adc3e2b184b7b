//! [`Factory`]: how a block makes its components from their documents.
//!
//! The runtime resolves secrets, chooses a [`Backend`], and calls the factory of each component's type, in the order of their
//! [`Stage`]s. A reload may be refused after that, so a factory must not change what is in use.

mod assembly;
mod spec;

pub use assembly::{Assembly, Facilities, OnUse};
pub use spec::{Backend, Connectors, Spec};

use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::BoxFuture;
use outrigger_resources::{Component, Issue, Settings};
use std::{
    collections::BTreeMap,
    fmt::Display,
    future::ready,
    path::{Path, PathBuf},
};

/// The setting by which a component of another system's type asks for the embedded store.
pub const EMBEDDED: &str = "embedded";

/// When the components of a factory are built. They can use those of earlier stages.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
#[non_exhaustive]
pub enum Stage {
    /// Secret stores, to which all settings can refer.
    Secrets,
    /// Components that use no others.
    #[default]
    Independent,
    /// State stores, whose outboxes use brokers.
    Stores,
    /// Stores that are made of others.
    Composites,
    /// Caches of any of those.
    Caches,
}

/// Makes the components of some types.
pub trait Factory: Sync {
    /// The types, each in full or as `BLOCK.*`. A factory that names a type in full is preferred.
    fn types(&self) -> &'static [&'static str];

    /// When its components are built.
    fn stage(&self) -> Stage {
        Stage::default()
    }

    /// The names of the components that `component` is made of, and that the app cannot use directly.
    fn parts(&self, _component: &Component) -> Vec<String> {
        Vec::new()
    }

    /// The mistakes that show without opening anything. `settings` lacks the values of secrets that cannot be read yet.
    fn check(
        &self,
        _component: &Component,
        _settings: &Settings<'_>,
        _is_external: bool,
    ) -> Vec<Issue> {
        Vec::new()
    }

    /// Adjusts the `settings` that a pluggable component is given.
    fn prepare_for_plugin(&self, _settings: &mut BTreeMap<String, String>, _app_id: &str) {}

    /// Adds the component to `assembly`, and returns its capabilities as the metadata API names them.
    ///
    /// # Errors
    /// If its settings cannot be used.
    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure>;

    /// Compares the component that has just been built with the data that it finds.
    fn verify<'a>(
        &self,
        _assembly: &'a mut Assembly<'_>,
        _spec: Spec<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(ready(Ok(())))
    }
}

/// The failure of a component that cannot be used for this `reason`.
pub fn unusable(component: &Component, reason: &dyn Display) -> Failure {
    let what = format!("component {} cannot be used", component.head.name);
    Failure::new("OUTR-0015", Exit::Usage, what).at(&component.origin).why(reason)
}

/// Resolves a path in a component: against the app's folder, as in Dapr, else against the component's file.
#[must_use]
pub fn file_of(app_folder: &Path, component: &Component, path: &str) -> PathBuf {
    let beside = component.origin.file.parent().unwrap_or(Path::new("")).join(path);
    let from_app = app_folder.join(path);
    if !from_app.exists() && beside.exists() { beside } else { from_app }
}

/// The items of a setting that has commas or line breaks between them.
pub fn items(text: &str) -> impl Iterator<Item = &str> {
    text.split([',', '\n']).map(str::trim).filter(|item| !item.is_empty())
}

/// Capabilities in the form that [`Factory::build`] returns.
#[must_use]
pub fn owned(capabilities: &[&str]) -> Vec<String> {
    capabilities.iter().map(|&name| name.to_owned()).collect()
}
