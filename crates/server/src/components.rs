//! The initialised components that one app may use.
//!
//! The node builds a [`Components`] from resource files and swaps it in whole, so that a request sees either the old
//! set or the new one. Names are unique across kinds; the name is what requests address.

pub(crate) mod call_policies;
pub(crate) mod policy;
pub(crate) mod probe;

use crate::{
    errors::{Entry, Fault},
    middleware::Pipeline,
};
use call_policies::CallPolicies;
use outrigger_calls::HttpEndpoint;
use outrigger_resources::{
    Configuration, Subscription, WorkflowAccessPolicy, saga::WorkflowResource,
    type_catalog::HostPort,
};
use percent_encoding::percent_decode_str;
use policy::ComponentPolicy;
use probe::Probe;
use std::{
    any::{Any, TypeId},
    collections::BTreeMap,
    fmt::Debug,
    sync::Arc,
};

/// A kind of component, such as a state store. Each block defines its own.
pub trait Component: Any + Debug + Send + Sync {
    /// Takes over what should outlast a reload from `old`, which this component replaces.
    fn keep(&mut self, _old: &Self) {}

    /// Whether it goes on with the connections of `old`.
    fn shares_connections(&self, _old: &Self) -> bool {
        false
    }

    /// The policy of its operations, if its kind has one.
    fn outbound(&self) -> Option<&ComponentPolicy> {
        None
    }
}

/// The components of one kind, by name.
pub type Named<T> = BTreeMap<String, Arc<T>>;

/// [`Named`] of any kind.
trait Kind: Any + Debug + Send + Sync {
    fn boxed(&self) -> Box<dyn Kind>;
    fn remove(&mut self, name: &str);
    fn keep(&mut self, old: &Components, probes: &mut BTreeMap<String, Probe>);
    fn outbound(&self) -> Vec<(&str, &ComponentPolicy)>;
}

impl<T: Component> Kind for Named<T> {
    fn boxed(&self) -> Box<dyn Kind> {
        Box::new(self.clone())
    }

    fn remove(&mut self, name: &str) {
        self.remove(name);
    }

    fn keep(&mut self, old: &Components, probes: &mut BTreeMap<String, Probe>) {
        for (name, new) in self {
            let Some(before) = old.of::<T>().get(name) else { continue };
            // A component that goes on with its connections is probed on those.
            if let Some((probe, old)) = probes.get_mut(name).zip(old.probes.get(name))
                && new.shares_connections(before)
            {
                probe.clone_from(old);
            }
            // This succeeds: the new components are not shared yet.
            if let Some(new) = Arc::get_mut(new) {
                new.keep(before);
            }
        }
    }

    fn outbound(&self) -> Vec<(&str, &ComponentPolicy)> {
        self.iter()
            .filter_map(|(name, component)| Some((&**name, T::outbound(component)?)))
            .collect()
    }
}

/// The components of all kinds. Each kind has its type beside it, so that a request finds its own without a call into every other.
#[derive(Debug, Default)]
pub struct Kinds(Vec<(TypeId, Box<dyn Kind>)>);

impl Kinds {
    fn position<T: Component>(&self) -> Option<usize> {
        self.0.iter().position(|(id, _)| *id == TypeId::of::<T>())
    }

    fn iter_mut(&mut self) -> impl Iterator<Item = &mut Box<dyn Kind>> {
        self.0.iter_mut().map(|(_, kind)| kind)
    }
}

impl Clone for Kinds {
    fn clone(&self) -> Self {
        Self(self.0.iter().map(|(id, kind)| (*id, kind.boxed())).collect())
    }
}

/// Everything an app can address by name.
#[derive(Clone, Debug, Default)]
pub struct Components {
    /// The components themselves; see [`Components::of`].
    pub kinds: Kinds,
    /// The subscriptions that resource files declare for the app.
    pub subscriptions: Vec<Subscription>,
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
    /// The app's sagas, and what starts its workflows.
    pub workflows: Vec<WorkflowResource>,
    /// The reason why a configured component is not served, by type and name.
    pub left_out: BTreeMap<(String, String), String>,
    /// The middleware for requests to the HTTP API.
    pub http_pipeline: Option<Arc<Pipeline>>,
    /// The middleware for calls to the app.
    pub app_pipeline: Option<Arc<Pipeline>>,
    /// The configuration that they were built with. A check that needs both takes it from here, so that a reload cannot come
    /// between the two.
    pub configuration: Option<Arc<Configuration>>,
}

impl Component for HttpEndpoint {}

impl Components {
    /// The app's own HTTP endpoint at `address`, which may be percent-encoded. The directory is shared by the apps of a process,
    /// so it has no endpoint with scopes.
    pub(crate) fn endpoint(&self, address: &str) -> Option<Arc<HttpEndpoint>> {
        // Every call comes by here, and most apps have none.
        if self.endpoints.is_empty() {
            return None;
        }
        let endpoints = self.of::<HttpEndpoint>();
        if !address.contains('%') {
            return endpoints.get(address).cloned();
        }
        let name = percent_decode_str(address).decode_utf8().ok()?;
        endpoints.get(&*name).cloned()
    }

    /// The components of the kind `T`.
    #[must_use]
    pub fn of<T: Component>(&self) -> &Named<T> {
        let of_kind = self.kinds.position::<T>().map(|at| &*self.kinds.0[at].1 as &dyn Any);
        of_kind.and_then(<dyn Any>::downcast_ref).unwrap_or(const { &BTreeMap::new() })
    }

    /// Adds a component, or replaces the one of that kind and name.
    pub fn insert<T: Component>(&mut self, name: String, component: Arc<T>) {
        let of_kind = self.kinds.position::<T>().map(|at| &mut *self.kinds.0[at].1 as &mut dyn Any);
        match of_kind.and_then(<dyn Any>::downcast_mut::<Named<T>>) {
            Some(named) => drop(named.insert(name, component)),
            None => self
                .kinds
                .0
                .push((TypeId::of::<T>(), Box::new(BTreeMap::from([(name, component)])))),
        }
    }

    /// Removes the components called `name`.
    pub fn remove(&mut self, name: &str) {
        self.kinds.iter_mut().for_each(|kind| kind.remove(name));
    }

    /// Carries over the policy state and the connections of the `old` components that these replace.
    #[must_use]
    pub fn with_state_of(mut self, old: &Self) -> Self {
        self.calls = std::mem::take(&mut self.calls).with_state_of(&old.calls);
        self.kinds.iter_mut().for_each(|kind| kind.keep(old, &mut self.probes));
        self
    }

    /// Why the configured component `name` is not served, as the end of a message; empty if it was not left out.
    pub fn why_left_out(&self, name: &str) -> String {
        let entry = self.left_out.iter().find(|((_, left_out), _)| left_out == name);
        entry
            .map(|((kind, _), why)| format!(": it has the type {kind}, and {why}"))
            .unwrap_or_default()
    }

    /// The outbound policy of the component `name`, if its kind has one.
    pub fn outbound(&self, name: &str) -> Option<&ComponentPolicy> {
        self.outbound_policies().find(|(component, _)| *component == name).map(|(_, policy)| policy)
    }

    /// The outbound policies of all components, with their names.
    pub(crate) fn outbound_policies(&self) -> impl Iterator<Item = (&str, &ComponentPolicy)> {
        self.kinds.0.iter().flat_map(|(_, kind)| kind.outbound())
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
pub fn find<T: Component>(
    components: &Components,
    kind: &str,
    name: &str,
    [none, unknown]: [&'static Entry; 2],
) -> Result<Arc<T>, Fault> {
    let of_kind = components.of();
    of_kind.get(name).cloned().ok_or_else(|| {
        let why = components.why_left_out(name);
        if !why.is_empty() {
            return Fault::new(unknown, format!("{kind} store {name} is not served{why}"));
        }
        if of_kind.is_empty() {
            let message =
                format!("{kind} store {name} is not configured: there is no {kind} store");
            return Fault::new(none, message);
        }

        let message = format!("{kind} store {name} is not found");
        let fault = Fault::new(unknown, &message);
        // Programs that were written for Dapr compare this message.
        if kind == "state" { fault.worded(message) } else { fault }
    })
}

#[cfg(test)]
mod tests {
    use super::{Component, Components, find};
    use crate::errors::catalogue;

    #[derive(Debug)]
    struct Store;

    impl Component for Store {}

    #[test]
    fn not_found_error_says_why_a_component_is_not_served() {
        let mut components = Components::default();
        let entries = [&catalogue::UNIMPLEMENTED, &catalogue::BAD_REQUEST];
        let error_of = |components: &Components| {
            let found = find::<Store>(components, "state", "shop", entries);
            found.err().map(|fault| (fault.code(), fault.message().to_owned())).unwrap()
        };
        assert_eq!(error_of(&components).0, entries[0].code);
        let key = ("state.redis".to_owned(), "shop".to_owned());
        components.left_out.insert(key, "a Redis listens".to_owned());
        let (code, message) = error_of(&components);
        assert_eq!(code, entries[1].code);
        assert!(message.contains("the type state.redis, and a Redis listens"), "{message}");
    }
}
