//! Secret operations shared by HTTP and gRPC: get and bulk get, limited to the secrets that the app may read.

use crate::{Metadata, Secret, SecretStore, api::codes, metrics};
use outrigger_resources::Configuration;
use outrigger_server::{Component, Components, Host, components, errors::Fault};
use std::{collections::BTreeMap, fmt, sync::Arc};

/// A secret store.
pub struct SecretComponent {
    /// The component's name.
    pub name: Arc<str>,
    /// The backing store.
    pub store: Arc<dyn SecretStore>,
}

impl Component for SecretComponent {}

impl fmt::Debug for SecretComponent {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "SecretComponent({})", self.name)
    }
}

fn find(all: &Components, name: &str) -> Result<Arc<SecretComponent>, Fault> {
    let entries = [&codes::SECRET_STORES_NOT_CONFIGURED, &codes::SECRET_STORE_NOT_FOUND];
    components::find(all, "secret", name, entries)
}

/// Vault 1.x redirects `/db` and `team//db` to the path without empty segments, so a denial covers those spellings too.
fn may_get(configuration: &Configuration, store: &str, name: &str) -> bool {
    let scope =
        configuration.secret_scopes.iter().flatten().find(|scope| scope.store_name == store);
    let Some(scope) = scope else { return true };
    let is_same_path = |denied: &String| segments(denied).eq(segments(name));
    let is_denied = scope.allowed.is_empty() && scope.denied.iter().any(is_same_path);
    configuration.secret_allowed(store, name) && !is_denied
}

fn segments(name: &str) -> impl Iterator<Item = &str> {
    name.split('/').filter(|segment| !segment.is_empty())
}

/// The secret called `name`, if the app may read it.
pub(super) async fn get(
    host: &Host,
    store: &str,
    name: &str,
    metadata: &Metadata,
) -> Result<Secret, Fault> {
    let components = host.components.load_full();
    let component = find(&components, store)?;
    if !host.with_configuration_of(&components, |configuration| may_get(configuration, store, name))
    {
        let message = format!("access denied by policy to get {name:?} from {store:?}");
        return Err(Fault::new(&codes::SECRET_DENIED, message));
    }

    let labels = (metrics::OPERATIONS, &component.name);
    let getting = component.store.get(name, metadata);
    let result = host.metrics.counted(&*host.world, labels, "get", getting).await;
    result.map_err(|error| {
        let message = format!("could not get secret {name} from secret store {store}: {error}");
        Fault::new(&codes::SECRET_GET, message)
    })
}

/// Every secret that the app may read.
pub(super) async fn get_bulk(
    host: &Host,
    store: &str,
    metadata: &Metadata,
) -> Result<BTreeMap<String, Secret>, Fault> {
    let components = host.components.load_full();
    let component = find(&components, store)?;
    let labels = (metrics::OPERATIONS, &component.name);
    let getting = component.store.bulk(metadata);
    let result = host.metrics.counted(&*host.world, labels, "bulk_get", getting).await;
    let mut secrets = result.map_err(|error| {
        let message = format!("could not get secrets from secret store {store}: {error}");
        Fault::new(&codes::SECRET_GET, message)
    })?;
    host.with_configuration_of(&components, |configuration| {
        secrets.retain(|name, _| may_get(configuration, store, name))
    });
    Ok(secrets)
}

#[cfg(test)]
mod tests {
    use super::may_get;
    use outrigger_resources::{Action, Configuration, SecretScope};

    #[test]
    fn extra_slashes_do_not_get_around_a_denial() {
        let scope = SecretScope {
            store_name: "vault".to_owned(),
            default_access: Action::Allow,
            allowed: Vec::new(),
            denied: vec!["team/db".to_owned()],
        };

        let configuration =
            Configuration { secret_scopes: Some(vec![scope]), ..Configuration::default() };
        for name in ["team/db", "/team/db", "team//db", "team/db/"] {
            assert!(!may_get(&configuration, "vault", name), "{name}");
            assert!(may_get(&configuration, "other", name), "{name}");
        }
        assert!(may_get(&configuration, "vault", "/team/mail"));
    }
}
