//! Resolves what components depend on before any is built: secret references, which may name an external store, and
//! connections to pluggable components.
//!
//! A secret that is missing becomes an empty setting, unless that setting protects something or secrets are required.
//! A lookup that fails never does: the store's last answer stays in use, and
//! without one the component cannot be built.

use super::Builder;
use crate::blocks::BLOCKS;
use futures_util::future::join_all;
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::pluggable::Link;
use outrigger_kernel::{Deadline, World, within};
use outrigger_kubernetes::feed::SECRET_STORE;
use outrigger_resources::{
    Body, Component, HttpEndpoint, INIT_TIMEOUT_DEFAULT, Issue, Origin, require_secrets,
    resolve_headers, resolve_tls,
};
use outrigger_secrets::{Metadata, Secret, SecretError, api::SecretComponent};
use outrigger_server::{
    Components,
    factory::{Factory, Stage},
};
use std::{
    cell::RefCell,
    collections::{BTreeMap, BTreeSet},
    sync::Arc,
};

/// The store and the name of a secret.
type Place = (String, String);

type Wanted = BTreeSet<Place>;

/// What a store has answered: the secret, or that it is missing.
type Answer = Result<Secret, String>;

/// The secrets that the resources of an app refer to, and what else a reload takes over from the build before it.
#[derive(Default)]
pub(crate) struct Fetched {
    /// For a lookup that has failed, this is the answer of an earlier build, if there is one.
    answers: BTreeMap<Place, Answer>,
    /// Why lookups have failed.
    failures: BTreeMap<Place, String>,
    /// What each `{uuid}` is derived from. A new one would make a new consumer group.
    pub(super) uuid_seed: [u64; 2],
}

impl Fetched {
    pub(super) fn after(previous: Option<&Self>, world: &dyn World) -> Self {
        let uuid_seed =
            previous.map_or_else(|| [world.random(), world.random()], |it| it.uuid_seed);
        Self { uuid_seed, ..Self::default() }
    }

    /// Whether a lookup that has failed would succeed with the stores among `components`.
    pub(crate) async fn has_recovered(&self, world: &dyn World, components: &Components) -> bool {
        let due = Deadline::after(world, INIT_TIMEOUT_DEFAULT);
        let lookups = self.failures.keys().filter_map(|place| {
            let store = components.of::<SecretComponent>().get(&place.0)?;
            Some(look_up(world, due, store, &place.1))
        });
        join_all(lookups).await.iter().any(Result::is_ok)
    }
}

/// The answer of `store` for the secret `name`, or why it gave none.
async fn look_up(
    world: &dyn World,
    due: Deadline,
    store: &SecretComponent,
    name: &str,
) -> Result<Answer, String> {
    match within(world, due, store.store.get(name, &Metadata::new())).await {
        Ok(Err(SecretError::Unreadable(why))) => Err(why),
        Ok(answer) => Ok(answer.map_err(|missing| missing.to_string())),
        Err(_) => Err(format!("the secret store {:?} did not answer in time", store.name)),
    }
}

/// The secrets that the settings of `components` and `endpoints` refer to.
pub(super) fn wanted<'a>(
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

/// The first of the secret `stores` whose settings refer to none of them; in a cycle, the first.
fn first_independent(stores: &[&Component]) -> usize {
    let is_among = |(name, _): &Place| stores.iter().any(|store| store.head.name == *name);
    stores.iter().position(|store| !wanted([*store], []).iter().any(is_among)).unwrap_or(0)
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
        let stage = |one: &&Component| {
            BLOCKS.factory(&one.type_name).map(Factory::stage).unwrap_or_default()
        };
        let (mut stores, mut others): (Vec<_>, Vec<_>) =
            components.iter().copied().partition(|one| stage(one) == Stage::Secrets);
        others.sort_by_key(stage);
        while !stores.is_empty() {
            let store = stores.remove(first_independent(&stores));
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
    async fn fetch(&mut self, mut wanted: Wanted) {
        if self.node.feed().is_some() {
            // The controller has resolved these, so the pod needs no right to read Secrets.
            wanted.retain(|(store, _)| store != SECRET_STORE);
        }
        let Fetched { answers, failures, .. } = &mut self.fetched;
        wanted.retain(|place| !answers.contains_key(place) && !failures.contains_key(place));
        let world = &*self.node.world;
        let built = &self.assembly.built;
        let due = Deadline::after(world, INIT_TIMEOUT_DEFAULT);
        let earlier = |place: &Place| self.previous_secrets?.answers.get(place);
        let lookups = wanted.iter().map(|place| {
            let (store, was_read) = (&place.0, earlier(place).is_some_and(Result::is_ok));
            async move {
                match built.of::<SecretComponent>().get(store) {
                    Some(store) => look_up(world, due, store, &place.1).await,
                    None if was_read && built.left_out.keys().any(|(_, name)| name == store) => {
                        Err(format!("the secret store {store:?} is left out"))
                    }
                    None => Ok(Err(format!(
                        "there is no secret store {store:?}{}",
                        built.why_left_out(store)
                    ))),
                }
            }
        });
        for (outcome, place) in join_all(lookups).await.into_iter().zip(&wanted) {
            if let (Err(why), Some(_)) = (&outcome, earlier(place)) {
                let (store, name) = place;
                self.assembly
                    .notices
                    .push(format!("the secret {name} of {store} stays as it was: {why}"));
            }
            let answer = outcome.map_err(|why| failures.insert(place.clone(), why)).ok();
            answers
                .extend(answer.or_else(|| earlier(place).cloned()).map(|it| (place.clone(), it)));
        }
    }

    /// Fails if there is no answer for one of the secrets that the resource at `origin` wants.
    pub(super) fn require_answers(&self, wanted: &Wanted, origin: &Origin) -> Result<(), Failure> {
        let Fetched { answers, failures, .. } = &self.fetched;
        let mut unanswered = wanted.iter().filter(|place| !answers.contains_key(place));
        let Some(((store, name), why)) = unanswered.find_map(|place| failures.get_key_value(place))
        else {
            return Ok(());
        };
        let what = format!("the secret {name} of {store} cannot be read");
        let failure = Failure::new("OUTR-0125", Exit::Unavailable, what).at(origin).why(why);
        Err(failure.help("check that the secret store is running, and that its settings are right"))
    }

    /// Keeps the warnings about references, and fails with the first error.
    pub(super) fn report_references(&mut self, mut issues: Vec<Issue>) -> Result<(), Failure> {
        if self.node.settings.requires_secrets || self.node.feed().is_some() {
            require_secrets(&mut issues);
        }
        self.report(issues)
    }

    /// A field of a secret that the resource at `origin` refers to.
    pub(super) fn secret(
        &self,
        origin: &Origin,
        store: &str,
        name: &str,
        key: &str,
    ) -> Result<String, String> {
        let Some(feed) = self.node.feed() else { return self.fetched_secret(store, name, key) };
        let value = if store == SECRET_STORE {
            feed.secret(origin, name, key).ok_or("the controller has not sent it")?
        } else {
            self.fetched_secret(store, name, key)?
        };
        feed.hide(&value);
        Ok(value)
    }

    /// The value of an `envRef`, which often comes from a Secret too.
    pub(super) fn referred_variable(&self, name: &str) -> Option<String> {
        let value = self.env(name)?;
        if let Some(feed) = self.node.feed() {
            feed.hide(&value);
        }
        Some(value)
    }

    fn fetched_secret(&self, store: &str, name: &str, key: &str) -> Result<String, String> {
        let found = self.fetched.answers.get(&(store.to_owned(), name.to_owned()));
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
        if let Some(factory) = BLOCKS.factory(&component.type_name) {
            factory.prepare_for_plugin(&mut settings, &self.app.id);
        }
        let (name, in_time) = (&component.head.name, component.init_timeout);
        let app = outrigger_server::storage_name(&self.app.namespace, &self.app.id);
        self.node.sockets.open_for(&app, offer.clone(), name, settings, in_time).await.map(Some)
    }
}
