//! Resolves what components depend on before any is built: secret references, which may name an external store, and
//! connections to pluggable components.

use super::{Builder, encryption::is_key_setting};
use futures_util::future::join_all;
use outrigger_command::failure::Failure;
use outrigger_connectors::pluggable::Link;
use outrigger_kernel::{Deadline, within};
use outrigger_resources::{
    Body, Component, HttpEndpoint, INIT_TIMEOUT_DEFAULT, resolve_headers, resolve_tls,
    type_catalog::Block,
};
use outrigger_secrets::{Metadata, Secret, api::SecretComponent};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// Secrets by store and name, or the error from fetching them.
pub(super) type Fetched = BTreeMap<(String, String), Result<Secret, String>>;

/// Stores and names of secrets.
type Wanted = BTreeSet<(String, String)>;

/// The secrets that the settings of `components` and `endpoints` refer to.
fn wanted<'a>(
    components: impl IntoIterator<Item = &'a Component>,
    endpoints: impl IntoIterator<Item = &'a HttpEndpoint>,
) -> Wanted {
    let wanted = RefCell::new(Wanted::new());
    // Resolve with a lookup that only records the references.
    let note = |store: &str, name: &str, _: &str| {
        wanted.borrow_mut().insert((store.to_owned(), name.to_owned()));
        Err(String::new())
    };
    for component in components {
        drop(outrigger_resources::resolve(component, &note, &|_| None));
    }
    for endpoint in endpoints {
        drop(resolve_headers(endpoint, &note, &|_| None));
        drop(resolve_tls(endpoint, &note, &|_| None));
    }
    wanted.into_inner()
}

/// The HTTP endpoints among `bodies`.
fn endpoints<'a>(bodies: &'a [&Body]) -> impl Iterator<Item = &'a HttpEndpoint> {
    bodies.iter().filter_map(|body| match body {
        Body::HttpEndpoint(endpoint) => Some(&**endpoint),
        _ => None,
    })
}

impl Builder<'_> {
    /// Builds all components, secret stores first, and fetches the secrets that they and the endpoints in `bodies`
    /// refer to.
    pub(super) async fn add_all(
        &mut self,
        components: &[&Component],
        bodies: &[&Body],
    ) -> Result<(), Failure> {
        let types = components.iter().map(|component| component.type_name.as_str());
        let offers = self.node.sockets.find(types).await.into_iter();
        self.offers = offers.map(|(kind, offer)| (kind.to_owned(), offer)).collect();
        let is_store = |one: &&Component| Block::of(&one.type_name) == Some(Block::SecretStores);
        let (stores, mut others): (Vec<_>, Vec<_>) = components.iter().copied().partition(is_store);
        // State stores come last, since their outboxes may publish to brokers.
        others.sort_by_key(|one| Block::of(&one.type_name) == Some(Block::State));
        for store in stores {
            self.fetch(wanted([store], [])).await;
            self.add_or_skip(store).await?;
        }
        self.fetch(wanted(others.iter().copied(), endpoints(bodies))).await;
        for component in others {
            self.add_or_skip(component).await?;
        }
        Ok(())
    }

    /// Fetches secrets concurrently, under one deadline, from the stores that are already built.
    pub(super) async fn fetch(&mut self, mut wanted: Wanted) {
        wanted.retain(|place| !self.fetched.contains_key(place));
        let world = &*self.node.world;
        let due = Deadline::after(world, INIT_TIMEOUT_DEFAULT);
        let stores = self.built.of::<SecretComponent>();
        let fetching = wanted.into_iter().map(|(store, name)| async move {
            let found = match stores.get(&store) {
                None => Err(format!("there is no secret store {store:?}")),
                Some(found) => {
                    let nothing = Metadata::new();
                    let response = within(world, due, found.store.get(&name, &nothing)).await;
                    let silent = || format!("the secret store {store:?} did not answer in time");
                    response
                        .map_err(|_| silent())
                        .and_then(|found| found.map_err(|e| e.to_string()))
                }
            };
            ((store, name), found)
        });
        let fetched = join_all(fetching).await;
        self.fetched.extend(fetched);
    }

    /// A field of a secret that was fetched.
    pub(super) fn secret(&self, store: &str, name: &str, key: &str) -> Result<String, String> {
        let found = self.fetched.get(&(store.to_owned(), name.to_owned()));
        let secret =
            found.cloned().ok_or_else(|| format!("the secret {name:?} was not read"))??;
        let value = secret.get(key).cloned();
        value.ok_or_else(|| format!("the secret {name:?} has no key {key:?}"))
    }

    /// Connects to the pluggable component that serves `component`, if one does, and gives it its settings.
    pub(super) async fn plug(
        &self,
        component: &Component,
        settings: &BTreeMap<String, String>,
    ) -> Result<Option<Arc<Link>>, String> {
        let Some(Ok(offer)) = self.offers.get(&component.type_name) else { return Ok(None) };
        let mut settings = settings.clone();
        // The keys protect the values from the store.
        settings.retain(|name, _| !is_key_setting(name));
        if Block::of(&component.type_name) == Some(Block::Pubsub) {
            // As in Dapr, the consumer group defaults to the app id.
            let group = settings.entry("consumerID".to_owned()).or_default();
            if group.trim().is_empty() {
                group.clone_from(&self.app.id);
            }
        }
        let (name, in_time) = (&component.head.name, component.init_timeout);
        self.node.sockets.open(offer.clone(), name, settings, in_time).await.map(Some)
    }
}
