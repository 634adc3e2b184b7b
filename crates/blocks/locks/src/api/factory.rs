//! Builds lock stores from their documents.

use super::{LOCK_CAPABILITIES, LockComponent, operation::unscoped_prefix};
use outrigger_command::failure::Failure;
use outrigger_coordination::{AnyLocks, ExternalLocks, Locks};
use outrigger_server::{
    factory::{Assembly, Backend, Factory, Spec, owned, unusable},
    key_prefix::KeyPrefix,
};
use std::sync::Arc;

pub(crate) struct LockFactory;

impl Factory for LockFactory {
    fn types(&self) -> &'static [&'static str] {
        &["lock.*"]
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let prefix = match KeyPrefix::parse(spec.settings.text("keyPrefix")) {
            Ok(KeyPrefix::Namespace)
                if spec.backend == Backend::External
                    && assembly.add_scoping(spec, "locks", true)?.is_some() =>
            {
                KeyPrefix::Namespace
            }
            Ok(KeyPrefix::Namespace) => unscoped_prefix(),
            prefix => prefix.map_err(|error| unusable(spec.component, &error))?,
        };

        let (capabilities, locks) = if spec.backend == Backend::External {
            let locks: Arc<dyn ExternalLocks> = spec.connect()?;
            (locks.capabilities(), AnyLocks::External { locks, world: assembly.world() })
        } else {
            let locks = Locks::new(assembly.runtime.space(spec.backend)?, spec.name);
            (LOCK_CAPABILITIES, AnyLocks::Embedded(locks))
        };
        let locks = LockComponent { name: spec.name.into(), locks, prefix };
        assembly.built.insert(spec.name.to_owned(), Arc::new(locks));
        Ok(owned(capabilities))
    }
}
