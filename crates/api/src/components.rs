//! The initialised components that one app may use.
//!
//! The binary builds a [`Components`] from resource files and swaps it in whole, so that a request sees either the old
//! set or the new one. Names are unique per kind; the name is what requests address.

use crate::{
    bindings::BindingComponent,
    configuration::ConfigurationComponent,
    cryptography::CryptoComponent,
    errors::{Entry, Fault},
    events::PubsubComponent,
    health::Probe,
    locks::LockComponent,
    middleware::Pipeline,
    policies::{CallPolicies, ComponentPolicy},
    secrets::SecretComponent,
    state::StateComponent,
};
use outrigger_resources::{WorkflowAccessPolicy, type_catalog::HostPort};
use std::{collections::BTreeMap, sync::Arc};

/// Everything an app can address by name.
#[derive(Clone, Debug, Default)]
pub struct Components {
    /// State stores.
    pub state: BTreeMap<String, Arc<StateComponent>>,
    /// Brokers.
    pub pubsub: BTreeMap<String, Arc<PubsubComponent>>,
    /// Lock stores.
    pub locks: BTreeMap<String, Arc<LockComponent>>,
    /// Configuration stores.
    pub configurations: BTreeMap<String, Arc<ConfigurationComponent>>,
    /// Secret stores.
    pub secrets: BTreeMap<String, Arc<SecretComponent>>,
    /// Bindings.
    pub bindings: BTreeMap<String, Arc<BindingComponent>>,
    /// Cryptography components.
    pub crypto: BTreeMap<String, Arc<CryptoComponent>>,
    /// Names of the external HTTP endpoints, for `metadata`; the endpoints themselves are in the directory.
    pub endpoints: Vec<String>,
    /// The resiliency policies of calls to other apps and endpoints.
    pub calls: CallPolicies,
    /// The components that `metadata` lists, in order.
    pub registered: Vec<Registered>,
    /// The probes of the external systems, by component.
    pub probes: BTreeMap<String, Probe>,
    /// Names of the resiliency resources in force, for `metadata`.
    pub resiliencies: Vec<String>,
    /// The policies for what other apps may do with the app's workflows.
    pub workflow_access: Vec<WorkflowAccessPolicy>,
    /// The reason why a configured component is not served, by type and name.
    pub left_out: BTreeMap<(String, String), String>,
    /// The middleware for requests to the HTTP API.
    pub http_pipeline: Option<Arc<Pipeline>>,
    /// The middleware for calls to the app.
    pub app_pipeline: Option<Arc<Pipeline>>,
}

impl Components {
    /// Carries over the policy state of the `old` components that these replace.
    #[must_use]
    pub fn with_state_of(mut self, old: &Self) -> Self {
        self.calls = std::mem::take(&mut self.calls).with_state_of(&old.calls);
        // A component that goes on with its connections is probed on those.
        for (name, probe) in &mut self.probes {
            let brokers = self.pubsub.get(name).zip(old.pubsub.get(name));
            let bindings = self.bindings.get(name).zip(old.bindings.get(name));
            let is_kept = brokers.is_some_and(|(new, old)| new.broker.is(&old.broker))
                || bindings.is_some_and(|(new, old)| new.made_from == old.made_from);
            if let Some(old) = old.probes.get(name).filter(|_| is_kept) {
                probe.clone_from(old);
            }
        }
        // `Arc::get_mut` succeeds: the new components are not shared yet.
        for (name, store) in &mut self.state {
            if let Some((store, old)) = Arc::get_mut(store).zip(old.state.get(name)) {
                store.outbound = store.outbound.with_state_of(&old.outbound);
            }
        }
        for (name, broker) in &mut self.pubsub {
            if let Some((broker, old)) = Arc::get_mut(broker).zip(old.pubsub.get(name)) {
                broker.outbound = broker.outbound.with_state_of(&old.outbound);
            }
        }
        for (name, keys) in &mut self.crypto {
            if let Some((keys, old)) = Arc::get_mut(keys).zip(old.crypto.get(name)) {
                keys.outbound = keys.outbound.with_state_of(&old.outbound);
            }
        }
        for (name, binding) in &mut self.bindings {
            if let Some((binding, old)) = Arc::get_mut(binding).zip(old.bindings.get(name)) {
                binding.keep(old);
            }
        }
        for (name, store) in &mut self.configurations {
            // Keep the cached flags and values, so that they stay available while the store is not.
            if let Some((store, old)) = Arc::get_mut(store).zip(old.configurations.get(name))
                && old.flags.is_same(&store.flags)
            {
                store.flags = Arc::clone(&old.flags);
                if old.store.is_same(&store.store) {
                    store.store = old.store.clone();
                }
            }
        }
        self
    }

    /// Why the configured component `name` is not served, as the end of a message; empty if it was not left out.
    pub(crate) fn why_left_out(&self, name: &str) -> String {
        let found = self.left_out.iter().find(|((_, left_out), _)| left_out == name);
        found
            .map(|((kind, _), why)| format!(": it has the type {kind}, and {why}"))
            .unwrap_or_default()
    }

    /// The outbound policy of the component `name`, if its kind has one.
    pub(crate) fn outbound(&self, name: &str) -> Option<&ComponentPolicy> {
        let state = self.state.get(name).map(|store| &store.outbound);
        let broker = || self.pubsub.get(name).map(|broker| &broker.outbound);
        let binding = || self.bindings.get(name).map(|binding| &binding.outbound);
        let keys = || self.crypto.get(name).map(|keys| &keys.outbound);
        state.or_else(broker).or_else(binding).or_else(keys)
    }
}

/// A component as `metadata` lists it.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Registered {
    /// The component's name.
    pub name: String,
    /// Its type as written, such as `state.redis`.
    pub type_name: String,
    /// Its version, such as `v1`.
    pub version: String,
    /// Its capabilities, such as `ETAG`.
    pub capabilities: Vec<String>,
    /// Whether an external system serves it.
    pub external: bool,
    /// The addresses of that system, if known.
    pub addresses: Vec<HostPort>,
}

/// Finds the component `name` of one `kind`. The two error entries are for "none configured" and "not found".
pub(crate) fn find<T>(
    components: &Components,
    of_kind: impl Fn(&Components) -> &BTreeMap<String, Arc<T>>,
    kind: &str,
    name: &str,
    [none, unknown]: [&'static Entry; 2],
) -> Result<Arc<T>, Fault> {
    let all = of_kind(components);
    all.get(name).cloned().ok_or_else(|| {
        let why = components.why_left_out(name);
        if !why.is_empty() {
            return Fault::new(unknown, format!("{kind} store {name} is not served{why}"));
        }
        if all.is_empty() {
            let message =
                format!("{kind} store {name} is not configured: there is no {kind} store");
            return Fault::new(none, message);
        }
        Fault::new(unknown, format!("{kind} store {name} is not found"))
    })
}

#[cfg(test)]
mod tests {
    use super::{Components, find};
    use crate::errors::catalogue;

    #[test]
    fn not_found_error_says_why_a_component_is_not_served() {
        let mut components = Components::default();
        let entries = [&catalogue::STATE_STORE_NOT_CONFIGURED, &catalogue::STATE_STORE_NOT_FOUND];
        let error_of = |components: &Components| {
            let found = find(components, |all| &all.state, "state", "shop", entries);
            found.err().map(|fault| (fault.code(), fault.message().to_owned())).unwrap()
        };
        assert_eq!(error_of(&components).0, "ERR_STATE_STORE_NOT_CONFIGURED");
        let key = ("state.redis".to_owned(), "shop".to_owned());
        components.left_out.insert(key, "a Redis listens".to_owned());
        let (code, message) = error_of(&components);
        assert_eq!(code, "ERR_STATE_STORE_NOT_FOUND");
        assert!(message.contains("the type state.redis, and a Redis listens"), "{message}");
    }
}
