//! Builds configuration stores from their documents.

use super::{CONFIGURATION_CAPABILITIES, ConfigurationComponent, flags::choice};
use crate::{AnyStore, ExternalStore, Store, flags::Flags};
use outrigger_command::failure::Failure;
use outrigger_server::factory::{Assembly, Backend, Factory, Spec, owned};
use std::sync::Arc;

pub(crate) struct ConfigurationFactory;

impl Factory for ConfigurationFactory {
    fn types(&self) -> &'static [&'static str] {
        &["configuration.*"]
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let is_external = spec.backend == Backend::External;
        // Feature flags need history and change tracking, so they stay in the embedded store.
        let kept = if is_external { Backend::Engine } else { spec.backend };
        let embedded = Store::new(assembly.runtime.space(kept)?, spec.name);
        let flag_store = Store::new(embedded.space().clone(), choice::read(assembly, spec)?);
        let flags = Arc::new(Flags::of(&flag_store));
        let (capabilities, store) = if is_external {
            let store: Arc<dyn ExternalStore> = spec.connect()?;
            (store.capabilities(), AnyStore::External { store, world: assembly.world() })
        } else {
            (CONFIGURATION_CAPABILITIES, AnyStore::Embedded(embedded.with_last_known()))
        };

        let configuration = ConfigurationComponent { name: spec.name.into(), store, flags };
        assembly.built.insert(spec.name.to_owned(), Arc::new(configuration));
        Ok(owned(capabilities))
    }
}
