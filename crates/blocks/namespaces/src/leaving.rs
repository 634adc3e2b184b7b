//! Which running apps would leave the common range if a namespace were created.

use crate::NamespaceError;
use outrigger_calls::app_namespace;
use outrigger_coordination::{RegisteredProcess, Registry, RegistryError};
use outrigger_kernel::{AppName, StorageName};
use outrigger_keyspace::{Space, StoreFault};
use std::collections::BTreeSet;

/// The apps that leave the common range when a namespace is created.
#[derive(Debug)]
pub struct Leaving {
    namespace: String,
    /// The storage names of the apps on the nodes, if the new range is only for pods.
    staying: BTreeSet<StorageName>,
}

impl Leaving {
    /// Those that leave when `name` is created.
    ///
    /// # Errors
    /// When the store cannot be read.
    pub async fn read(store: &Space, name: &str) -> Result<Self, StoreFault> {
        let mut staying = BTreeSet::new();
        if app_namespace(name) != name {
            let processes = Registry::new(store.clone()).processes().await.map_err(store_fault)?;
            let on_nodes = processes.iter().filter(|process| !process.instance.node.is_empty());
            staying.extend(on_nodes.flat_map(apps_of).map(StorageName::from));
        }
        Ok(Self { namespace: app_namespace(name).to_owned(), staying })
    }

    /// Whether `app` is one of them.
    #[must_use]
    pub fn contains(&self, app: AppName<'_>) -> bool {
        app.is_in(&self.namespace) && !self.staying.contains(&StorageName::from(app))
    }
}

/// Refuses the creation of `name` while a runtime is registered that would lose its data, or that would ignore the new range.
pub(crate) async fn check_unused(store: &Space, name: &str) -> Result<(), NamespaceError> {
    let registry = Registry::new(store.clone());
    if !registry.without_isolation().await.map_err(store_fault)?.is_empty() {
        return Err(NamespaceError::EarlierRelease);
    }
    let leaving = Leaving::read(store, name).await?;
    let processes = registry.processes().await.map_err(store_fault)?;
    if processes.iter().flat_map(apps_of).any(|app| leaving.contains(app)) {
        return Err(NamespaceError::HasData(name.to_owned()));
    }
    Ok(())
}

fn apps_of(process: &RegisteredProcess) -> impl Iterator<Item = AppName<'_>> {
    process.apps.iter().map(|app| AppName::new(&app.namespace, &app.id))
}

fn store_fault(error: RegistryError) -> StoreFault {
    match error {
        RegistryError::Store(fault) => fault,
        RegistryError::TooMany => StoreFault::Unavailable(error.to_string()),
    }
}
