//! The processes beyond the border of this namespace that have apps which it may call. They are only called: they get no heartbeats, and
//! their own namespace removes them from its registry.

use outrigger_coordination::{RegisteredProcess, Registry, RegistryError};
use outrigger_kernel::AppName;
use outrigger_namespaces::process_name;
use outrigger_server::placement::Neighbour;
use std::collections::BTreeMap;

/// The last that could be read of each neighbour, by namespace.
#[derive(Default)]
pub(super) struct NeighbourProcesses(BTreeMap<String, Vec<RegisteredProcess>>);

impl NeighbourProcesses {
    /// Reads the registries of `neighbours`. One that fails does not keep the others from being read.
    pub(super) async fn refresh(&mut self, neighbours: &[Neighbour]) -> Result<(), RegistryError> {
        self.0.retain(|namespace, _| {
            neighbours.iter().any(|neighbour| neighbour.namespace == *namespace)
        });
        let mut result = Ok(());
        for neighbour in neighbours {
            match granted_processes(neighbour).await {
                Ok(processes) => drop(self.0.insert(neighbour.namespace.clone(), processes)),
                Err(error) => result = Err(error),
            }
        }
        result
    }

    /// All of them. A process of the common range may have apps of several neighbours.
    pub(super) fn all(&self) -> Vec<RegisteredProcess> {
        let mut by_id = BTreeMap::<_, RegisteredProcess>::new();
        for process in self.0.values().flatten() {
            by_id
                .entry(&process.instance.id)
                .and_modify(|merged| merged.apps.extend(process.apps.clone()))
                .or_insert_with(|| process.clone());
        }
        by_id.into_values().collect()
    }
}

async fn granted_processes(neighbour: &Neighbour) -> Result<Vec<RegisteredProcess>, RegistryError> {
    let mut processes = Registry::new(neighbour.space.clone()).processes().await?;
    processes.retain_mut(|process| {
        process.apps.retain(|app| {
            neighbour.grants.iter().any(|grant| grant.covers(AppName::new(&app.namespace, &app.id)))
        });
        !process.apps.is_empty()
            && (!neighbour.is_isolated
                || process_name::is_of(&process.instance.id, &neighbour.namespace))
    });
    Ok(processes)
}
