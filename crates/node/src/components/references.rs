//! Resolves what components depend on before any is built: secret references, which may name an external store.
//!
//! A secret that is missing becomes an empty setting, unless that setting protects something or secrets are required.
//! A lookup that fails never does: the store's last answer stays in use, and
//! without one the component cannot be built. The exception is a credential that has never been read from an
//! [optional](super::backend::is_optional) store: a setup that has always run without it keeps starting.

use super::{Builder, backend};
use crate::blocks::BLOCKS;
use futures_util::future::join_all;
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::pluggable::Link;
use outrigger_kernel::{Deadline, World, within};
use outrigger_kubernetes::feed::SECRET_STORE;
use outrigger_resources::{
    Body, Component, HttpEndpoint, INIT_TIMEOUT_DEFAULT, Issue, Origin, ValueSource,
    require_secrets, resolve_headers, resolve_tls,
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

/// How the names of settings end that only grant access. Left empty, such a setting cannot lead to other data.
const CREDENTIALS: [&str; 15] = [
    "accesskey",
    "accountkey",
    "apikey",
    "clientkey",
    "connectionstring",
    "masterkey",
    "password",
    "privatekey",
    "secret",
    "secretkey",
    "seedkey",
    "sslkey",
    "token",
    "user",
    "username",
];

/// The store and the name of a secret.
type Place = (String, String);

type Wanted = BTreeSet<Place>;

/// What a store has answered: the secret, or that it is missing.
type Answer = Result<Secret, NoSecret>;

/// Why a store has not answered.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum LookupError {
    /// In the words of its connector.
    #[error("{0}")]
    Unreadable(String),
    #[error("the secret store {store:?} did not answer in time")]
    Timeout { store: String },
    #[error("the secret store {store:?} is left out")]
    LeftOut { store: String },
}

/// Why a reference has no value.
#[derive(Clone, Debug, thiserror::Error)]
pub(super) enum NoSecret {
    /// In the words of its store.
    #[error("{0}")]
    Missing(String),
    #[error("there is no secret store {store:?}{why_left_out}")]
    NoStore { store: String, why_left_out: String },
    /// The lookup has failed, in a store that the app can do without.
    #[error(transparent)]
    Lookup(LookupError),
    #[error("the secret {name:?} was not read")]
    Unread { name: String },
    #[error("the secret {name:?} has no key {key:?}")]
    NoKey { name: String, key: String },
    #[error("the controller has not sent it")]
    NotSent,
}

/// The secrets that the resources of an app refer to, and what else a reload takes over from the build before it.
#[derive(Default)]
pub(crate) struct Fetched {
    /// For a lookup that has failed, this is the answer of an earlier build, if there is one.
    answers: BTreeMap<Place, Answer>,
    /// Why lookups have failed.
    failures: BTreeMap<Place, LookupError>,
    /// What each `{uuid}` is derived from. A new one would make a new consumer group.
    pub(super) uuid_seed: [u64; 2],
    /// The components that are left out because the companion could not initialise them.
    pub(super) unopened: Vec<Arc<Link>>,
}

impl Fetched {
    pub(super) fn after(previous: Option<&Self>, world: &dyn World) -> Self {
        let uuid_seed = previous
            .map_or_else(|| [world.random(), world.random()], |previous| previous.uuid_seed);
        Self { uuid_seed, ..Self::default() }
    }

    /// Whether the companion can now initialise a component that is left out.
    pub(crate) async fn has_opened(&self) -> bool {
        join_all(self.unopened.iter().map(|link| link.open())).await.iter().any(Result::is_ok)
    }

    /// Whether a lookup that has failed would succeed with the stores among `components`, or a component [has opened](Self::has_opened).
    pub(crate) async fn has_recovered(&self, world: &dyn World, components: &Components) -> bool {
        let due = Deadline::after(world, INIT_TIMEOUT_DEFAULT);
        let lookups = self.failures.keys().filter_map(|place| {
            let store = components.of::<SecretComponent>().get(&place.0)?;
            Some(look_up(world, due, store, &place.1))
        });
        let has_secret = join_all(lookups).await.iter().any(Result::is_ok);
        has_secret || self.has_opened().await
    }
}

/// The answer of `store` for the secret `name`, or why it gave none.
async fn look_up(
    world: &dyn World,
    due: Deadline,
    store: &SecretComponent,
    name: &str,
) -> Result<Answer, LookupError> {
    match within(world, due, store.store.get(name, &Metadata::new())).await {
        Ok(Err(SecretError::Unreadable(why))) => Err(LookupError::Unreadable(why)),
        Ok(answer) => Ok(answer.map_err(|missing| NoSecret::Missing(missing.to_string()))),
        Err(_) => Err(LookupError::Timeout { store: store.name.to_string() }),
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
        self.find_programs(components).await?;
        let stage = |component: &&Component| {
            BLOCKS.factory(&component.type_name).map(Factory::stage).unwrap_or_default()
        };
        let (mut stores, mut others): (Vec<_>, Vec<_>) =
            components.iter().copied().partition(|component| stage(component) == Stage::Secrets);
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

        let optional_stores = self.optional_components();
        let deciding = self.deciding_secrets();
        let is_optional = |(store, _): &Place| optional_stores.contains(store);
        let external = self.node.engines.served_externally();
        let record = |(store, name): &Place| format!("{store} secret {name:?}");
        let Fetched { answers, failures, .. } = &mut self.fetched;
        wanted.retain(|place| !answers.contains_key(place) && !failures.contains_key(place));

        let world = &*self.node.world;
        let built = &self.assembly.built;
        let due = Deadline::after(world, INIT_TIMEOUT_DEFAULT);
        let earlier = |place: &Place| self.previous_secrets?.answers.get(place);
        let is_required = |place: &Place| {
            earlier(place).is_some_and(Result::is_ok)
                || is_optional(place)
                    && (deciding.contains(place) || external.knows(&record(place)))
        };
        let lookups = wanted.iter().map(|place| {
            let store = &place.0;
            let is_required = is_required(place);
            async move {
                match built.of::<SecretComponent>().get(store) {
                    Some(store) => look_up(world, due, store, &place.1).await,
                    None if is_required && built.left_out.keys().any(|(_, name)| name == store) => {
                        Err(LookupError::LeftOut { store: store.clone() })
                    }
                    None => Ok(Err(NoSecret::NoStore {
                        store: store.clone(),
                        why_left_out: built.why_left_out(store),
                    })),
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
            if is_optional(place) && matches!(outcome, Ok(Ok(_))) {
                external.remember(&record(place));
            }

            let answer = match outcome {
                Ok(answer) => Some(answer),
                Err(error) => {
                    failures.insert(place.clone(), error.clone());
                    if is_optional(place) && !is_required(place) {
                        Some(Err(NoSecret::Lookup(error)))
                    } else {
                        earlier(place).cloned()
                    }
                }
            };
            if let Some(answer) = answer {
                answers.insert(place.clone(), answer);
            }
        }
    }

    /// The secrets in the companion's stores that may decide where data goes, as a `keyPrefix` does. An outage must not empty them.
    fn deciding_secrets(&self) -> Wanted {
        let declared = self.assembly.declared;
        let mut deciding = Wanted::new();
        for component in declared {
            let Some(store) = &component.secret_store else { continue };
            let is_of_companion = declared.iter().any(|component| {
                component.head.name == *store && self.has_companion_for(component)
            });

            // Without the program, every start has had the same empty settings.
            if !is_of_companion || self.launch().find().is_err() {
                continue;
            }
            for entry in &component.metadata {
                let setting = entry.name.to_ascii_lowercase();
                if let ValueSource::Secret { name, .. } = &entry.value
                    && !CREDENTIALS.iter().any(|end| setting.ends_with(end))
                {
                    deciding.insert((store.clone(), name.clone()));
                }
            }
        }
        deciding
    }

    /// The names of the components without which the runtime starts by default.
    fn optional_components(&self) -> BTreeSet<String> {
        let optional =
            self.assembly.declared.iter().filter(|component| self.is_optional(component));
        optional.map(|component| component.head.name.clone()).collect()
    }

    pub(super) fn is_optional(&self, component: &Component) -> bool {
        backend::is_optional(component)
            && !matches!(self.offers.get(&component.type_name), Some(Ok(_)))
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
    ) -> Result<String, NoSecret> {
        let Some(feed) = self.node.feed() else { return self.fetched_secret(store, name, key) };
        let value = if store == SECRET_STORE {
            feed.secret(origin, name, key).ok_or(NoSecret::NotSent)?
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

    fn fetched_secret(&self, store: &str, name: &str, key: &str) -> Result<String, NoSecret> {
        let Some(answer) = self.fetched.answers.get(&(store.to_owned(), name.to_owned())) else {
            return Err(NoSecret::Unread { name: name.to_owned() });
        };
        let value = answer.as_ref().map_err(NoSecret::clone)?.get(key).cloned();
        value.ok_or_else(|| NoSecret::NoKey { name: name.to_owned(), key: key.to_owned() })
    }
}
