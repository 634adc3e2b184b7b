//! [`Assembly`]: the components of one app while they are being built, and what the runtime offers for that.

use super::{Backend, unusable};
use crate::{ComponentPolicy, Components};
use http::Extensions;
use outrigger_command::failure::Failure;
use outrigger_kernel::{StorageName, World, non_default_namespace};
use outrigger_keyspace::Space;
use outrigger_resilience::Policy;
use outrigger_resources::{Component, ComponentBlock, Direction, Issue, Severity};
use std::{any::type_name, fmt, path::Path, sync::Arc};

/// What the runtime offers to the factories of one app.
pub trait Facilities: Sync {
    /// Clocks, randomness and tasks.
    fn world(&self) -> &Arc<dyn World>;

    /// The app's folder.
    fn folder(&self) -> &Path;

    /// The environment variables that `component` may read. Of two with one name, the later one counts.
    fn variables(&self, component: &Component) -> Vec<(String, String)>;

    /// The key space of an embedded `backend`.
    ///
    /// # Errors
    /// If the store could not be opened.
    fn space(&self, backend: Backend) -> Result<Space, Failure>;

    /// Whether `space` outlasts the process.
    fn is_durable(&self, space: &Space) -> bool;

    /// The resiliency policy of the component `name`.
    ///
    /// # Errors
    /// If the policy is invalid.
    fn policy(
        &self,
        name: &str,
        block: ComponentBlock,
        direction: Direction,
    ) -> Result<Policy, Failure>;

    /// The components with which an app of this id is running in the process.
    fn running(&self) -> Option<Arc<Components>>;

    /// Whether a warning refuses a start or a reload.
    fn is_strict(&self) -> bool;

    /// What only single blocks need, by the types that they define; see [`Assembly::service`].
    fn services(&self) -> &Extensions;
}

/// A change to something that outlives a reload. It is made only if the reload is applied.
pub type OnUse = Box<dyn FnOnce() + Send + Sync>;

/// The components of one app while they are being built.
#[non_exhaustive]
pub struct Assembly<'a> {
    /// The app's id.
    pub app_id: &'a str,
    /// Its namespace.
    pub namespace: &'a str,
    /// The runtime.
    pub runtime: &'a dyn Facilities,
    /// The documents of all its components.
    pub declared: &'a [&'a Component],
    /// The name of each component in its files, also of those for other apps.
    pub names_in_files: Vec<&'a str>,
    /// The names of the components that are [parts](super::Factory::parts) of others.
    pub parts: Vec<String>,
    /// At a reload, the components in use.
    pub previous: Option<&'a Components>,
    /// Whether the components are only looked at. They then connect to no broker.
    pub is_dry_run: bool,
    /// The components so far.
    pub built: Components,
    /// Notices for the user, one line each.
    pub notices: Vec<String>,
    /// Notices that are logged as warnings, each with its code. Unlike `issues`, they never refuse a start.
    pub warnings: Vec<(&'static str, String)>,
    /// Warnings about entries that have no effect, or an unexpected one.
    pub issues: Vec<Issue>,
    /// What is done when the components come into use.
    pub on_use: Vec<OnUse>,
}

impl<'a> Assembly<'a> {
    /// An assembly in which nothing is built yet.
    #[must_use]
    pub fn new(
        app_id: &'a str,
        namespace: &'a str,
        runtime: &'a dyn Facilities,
        declared: &'a [&'a Component],
    ) -> Self {
        Self {
            app_id,
            namespace,
            runtime,
            declared,
            names_in_files: Vec::new(),
            parts: Vec::new(),
            previous: None,
            is_dry_run: false,
            built: Components::default(),
            notices: Vec::new(),
            warnings: Vec::new(),
            issues: Vec::new(),
            on_use: Vec::new(),
        }
    }

    /// Clocks, randomness and tasks.
    #[must_use]
    pub fn world(&self) -> Arc<dyn World> {
        Arc::clone(self.runtime.world())
    }

    /// The app's namespace, unless that is the default one.
    #[must_use]
    pub fn own_namespace(&self) -> Option<&'a str> {
        non_default_namespace(self.namespace)
    }

    /// The name under which the app's data is stored.
    #[must_use]
    pub fn storage_name(&self) -> StorageName {
        StorageName::new(self.namespace, self.app_id)
    }

    /// The resiliency policy of the component `name`, with a fresh state.
    ///
    /// # Errors
    /// If the policy is invalid.
    pub fn policy(
        &self,
        name: &str,
        block: ComponentBlock,
        direction: Direction,
    ) -> Result<ComponentPolicy, Failure> {
        let policy = self.runtime.policy(name, block, direction)?;
        Ok(ComponentPolicy::seeded(policy, self.runtime.world().random()))
    }

    /// The runtime's service of the type `T`.
    ///
    /// # Errors
    /// If the runtime has none, which is a bug.
    pub fn service<T: Send + Sync + 'static>(&self) -> Result<&'a T, Failure> {
        let missing = || Failure::internal(format!("the runtime has no {}", type_name::<T>()));
        self.runtime.services().get().ok_or_else(missing)
    }

    /// For settings that are probably a mistake, but may be those of a system that works.
    ///
    /// # Errors
    /// If resources are strict.
    pub fn warn_or_refuse(
        &mut self,
        component: &Component,
        why: &str,
        remedy: String,
    ) -> Result<(), Failure> {
        if self.runtime.is_strict() {
            return Err(unusable(component, &why).help(remedy));
        }
        self.issues.push(Issue {
            severity: Severity::Warning,
            code: "OUTR-0015",
            origin: component.origin.clone(),
            message: format!("component {}: {why}", component.head.name),
            remedy,
        });
        Ok(())
    }
}

impl fmt::Debug for Assembly<'_> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "Assembly({})", self.app_id)
    }
}
