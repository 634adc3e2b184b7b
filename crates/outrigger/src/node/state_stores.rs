//! State stores by name, for commands that work on them without serving an app.

use super::{Node, components, components::backend::Backend, sidecar};
use crate::{
    failure::{Exit, Failure},
    settings::app::AppSettings,
};
use outrigger_resources::{Body, type_catalog::Block};
use outrigger_state::{AnyStore, Store};

impl Node {
    /// Opens the state store of the component `name`, ignoring its scopes, and returns it with notices for the user. Of
    /// the other resources, only secret stores are built.
    pub(crate) async fn state_store(
        &self,
        app: &AppSettings,
        name: &str,
    ) -> Result<(AnyStore, Vec<String>), Failure> {
        let (configuration, _) = sidecar::configuration(self, app)?;
        let mut loaded = (*self.resources.read(&app.resources)).clone();
        let mut known = Vec::new();
        loaded.resources.retain_mut(|resource| {
            let Body::Component(component) = &mut resource.body else { return false };
            let block = Block::of(&component.type_name);
            if block == Some(Block::State) {
                known.push(component.head.name.clone());
                component.head.scopes.clear();
                // No broker is built, so an outbox would be reported as broken.
                component.metadata.retain(|entry| !entry.name.to_lowercase().starts_with("outbox"));
            }
            block == Some(Block::SecretStores) || component.head.name == name
        });
        let built = Box::pin(components::build(self, app, &configuration, &loaded, None)).await?;
        let found = built.components.state.get(name).map(|component| component.store.clone());
        found.map(|store| (store, built.notices)).ok_or_else(|| {
            let what = format!("there is no state store called {name:?}");
            Failure::new("OUTR-0022", Exit::NotFound, what).help(format!(
                "the resource files have: {}; name their folder with --resources-path",
                known.join(", ")
            ))
        })
    }

    /// The entries of the component `name` in the embedded store, whatever type its file has.
    pub(crate) fn embedded_state(&self, name: &str) -> Result<AnyStore, Failure> {
        Ok(Store::new(self.engines.space(Backend::Engine)?, name).into())
    }
}
