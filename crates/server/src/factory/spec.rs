//! [`Spec`]: what a factory is told about one component.

use http::Extensions;
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, Issue, Settings};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// The backend that serves a component.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Backend {
    /// The system that the component names, through a connector.
    External,
    /// The durable engine.
    Engine,
    /// The memory engine.
    Memory,
    /// A local source: a file of secrets, the environment.
    Local,
}

/// A component that is to be built.
#[non_exhaustive]
pub struct Spec<'a> {
    /// Its document.
    pub component: &'a Component,
    /// Its name.
    pub name: &'a str,
    /// Its settings, with secrets resolved.
    pub values: &'a BTreeMap<String, String>,
    /// The same, to be read by type.
    pub settings: Settings<'a>,
    /// What serves it.
    pub backend: Backend,
    connectors: Connectors,
}

impl<'a> Spec<'a> {
    /// For a `component` whose settings have these `values`.
    #[must_use]
    pub fn new(
        component: &'a Component,
        values: &'a BTreeMap<String, String>,
        backend: Backend,
        connectors: Connectors,
    ) -> Self {
        let settings = Settings::new(component, values);
        Self { component, name: &component.head.name, values, settings, backend, connectors }
    }

    /// Opens the system that it names, as the interface `T` of its block.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn connect<T: 'static>(&self) -> Result<T, Failure> {
        let kind = &self.component.type_name;
        self.connect_if_named()?
            .ok_or_else(|| Failure::internal(format!("there is no connector for the type {kind}")))
    }

    /// The same for a system that is optional.
    ///
    /// # Errors
    /// If a setting is missing or invalid.
    pub fn connect_if_named<T: 'static>(&self) -> Result<Option<T>, Issue> {
        self.connectors
            .0
            .get::<Open<T>>()
            .map_or(Ok(None), |open| open(self.component, &self.settings))
    }
}

impl fmt::Debug for Spec<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Spec({})", self.name)
    }
}

type Open<T> = Arc<dyn Fn(&Component, &Settings<'_>) -> Result<Option<T>, Issue> + Send + Sync>;

/// The ways to open external systems, by the interface that each gives. Connectors depend on the blocks, which therefore cannot name them.
#[derive(Debug, Default)]
pub struct Connectors(Extensions);

impl Connectors {
    /// Adds the way to open a `T`.
    pub fn add<T: 'static>(
        &mut self,
        open: impl Fn(&Component, &Settings<'_>) -> Result<Option<T>, Issue> + Send + Sync + 'static,
    ) {
        self.0.insert::<Open<T>>(Arc::new(open));
    }
}
