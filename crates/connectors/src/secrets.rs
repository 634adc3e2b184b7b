//! Which connector serves a type of secret store.

use crate::{ConnectorContext, pluggable::secrets::PluggableSecrets};
use outrigger_resources::{Issue, Settings};
use outrigger_secrets::SecretStore;
use std::sync::Arc;

/// The supported secret store types.
pub const TYPES: &[&str] = &[
    #[cfg(feature = "vault")]
    "secretstores.hashicorp.vault",
    #[cfg(feature = "kubernetes")]
    "secretstores.kubernetes",
];

/// Creates the store that a component describes; `None` for a type that is not in [`TYPES`].
///
/// # Errors
/// If a setting is missing or invalid.
pub fn open(
    type_name: &str,
    settings: &Settings<'_>,
    context: &ConnectorContext,
) -> Result<Option<Arc<dyn SecretStore>>, Issue> {
    if let Some(link) = &context.plugged {
        return Ok(Some(Arc::new(PluggableSecrets(Arc::clone(link)))));
    }
    Ok(Some(match type_name.to_ascii_lowercase().as_str() {
        #[cfg(feature = "vault")]
        "secretstores.hashicorp.vault" => Arc::new(crate::vault::Vault::open(settings, context)?),
        #[cfg(feature = "kubernetes")]
        "secretstores.kubernetes" => {
            Arc::new(crate::kubernetes::KubernetesSecrets::open(settings, context)?)
        }
        _ => return Ok(None),
    }))
}
