//! What the apps of a process share in its directory: name resolution, and HTTP endpoints.

use crate::{Node, Notice};
use outrigger_command::failure::Failure;
use outrigger_policies::resolution::Resolution;
use outrigger_resources::Configuration;
use std::sync::Arc;

impl Node {
    /// Applies the configured name resolution for apps of other hosts. If it is unchanged, cached results are kept.
    pub(crate) fn resolve_names(self: &Arc<Self>) -> Result<(), Failure> {
        let sidecars = self.sidecars().clone();
        let configurations =
            sidecars.iter().map(|sidecar| sidecar.host().configuration.load_full());
        let named =
            |configuration: &Arc<Configuration>| configuration.name_resolution.component.is_some();
        let chosen = configurations.into_iter().find(named).unwrap_or_default();
        let mut present = self.name_resolution_in_use.lock();
        // A test runtime must not find the apps of other hosts.
        if *present == chosen.name_resolution || self.world.sandbox().is_some() {
            return Ok(());
        }

        let read = Resolution::read(&chosen, &self.environment, &self.world)?;
        present.clone_from(&chosen.name_resolution);
        drop(present);
        self.directory.set_lookup(read.lookup);
        if let Some(consul) = &read.consul {
            self.report_lookups(consul);
        }
        self.notice(read.notices.into_iter().map(Notice::plain));
        Ok(())
    }

    /// Shares the HTTP endpoints without scopes and credentials among the apps of the process. An app's own endpoint of a name comes
    /// first, and then that of the last app.
    pub(crate) fn merge_endpoints(&self) {
        let sidecars = self.sidecars().clone();
        let mut endpoints: Vec<_> =
            sidecars.iter().flat_map(|sidecar| sidecar.endpoints()).collect();
        for app in sidecars.iter().map(|sidecar| sidecar.settings()) {
            endpoints.retain(|(head, _)| head.applies_to(&app.id, Some(&app.namespace)));
        }
        self.directory.set_endpoints(endpoints.into_iter().map(|(_, endpoint)| endpoint).collect());
    }
}
