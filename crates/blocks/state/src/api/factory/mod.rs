//! Builds state stores from their documents. A [`StoreType`] opens the store, and all types get the same key prefix, encryption,
//! outbox and policy around it.

pub mod actor_store;
mod adoption;
mod cached;
mod dapr_data;
mod encryption;
mod indexes;
mod outbox;

pub(crate) use cached::CacheFactory;
pub use encryption::is_key_setting;

use super::{STATE_CAPABILITIES, StateComponent};
use crate::{AnyStore, Encryption, Feature, KeyPrefix, Store};
use actor_store::StoreFacts;
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::BoxFuture;
use outrigger_keyspace::Durability;
use outrigger_resources::{Component, ComponentBlock, Direction, Issue, Settings};
use outrigger_server::factory::{Assembly, Backend, Factory, Spec, Stage, owned};
use std::{collections::BTreeMap, sync::Arc};
use xxhash_rust::xxh3::xxh3_64;

const CACHE_TYPE: &str = "state.cached";

/// Whether `component` is a cache.
#[must_use]
pub fn is_cache(component: &Component) -> bool {
    component.type_name.eq_ignore_ascii_case(CACHE_TYPE)
}

/// What differs between the types of state stores.
pub trait StoreType: Sync + 'static {
    /// See [`Factory::types`].
    const TYPES: &'static [&'static str];
    /// Whether it is made of other components. Its values then have the form that external stores need.
    const IS_COMPOSITE: bool = false;

    /// See [`Factory::parts`].
    fn parts(_component: &Component) -> Vec<String> {
        Vec::new()
    }

    /// See [`Factory::check`].
    fn check(_settings: &Settings<'_>) -> Option<Issue> {
        None
    }

    /// See [`Factory::verify`].
    fn verify<'a>(
        _assembly: &'a Assembly<'_>,
        _component: &'a Component,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async { Ok(()) })
    }

    /// Opens the store, whose keys begin with `prefix`.
    ///
    /// # Errors
    /// If its settings cannot be used.
    fn open(
        assembly: &mut Assembly<'_>,
        spec: &Spec<'_>,
        prefix: String,
        encryption: &Encryption,
    ) -> Result<AnyStore, Failure>;
}

/// A store in the key space, or in one external system.
pub(crate) struct PlainType;

impl StoreType for PlainType {
    const TYPES: &'static [&'static str] = &["state.*"];

    fn open(
        assembly: &mut Assembly<'_>,
        spec: &Spec<'_>,
        _: String,
        _: &Encryption,
    ) -> Result<AnyStore, Failure> {
        if spec.backend == Backend::External {
            return Ok(AnyStore::External(spec.connect()?));
        }
        let space = assembly.runtime.space(spec.backend)?.with_durability(durability(spec)?);
        Ok(Store::new(space, spec.name).into())
    }
}

/// The factory of a [`StoreType`].
#[derive(Debug)]
pub struct StoreFactory<T>(pub T);

impl<T: StoreType> Factory for StoreFactory<T> {
    fn types(&self) -> &'static [&'static str] {
        T::TYPES
    }

    fn stage(&self) -> Stage {
        if T::IS_COMPOSITE { Stage::Composites } else { Stage::Stores }
    }

    fn parts(&self, component: &Component) -> Vec<String> {
        T::parts(component)
    }

    fn check(
        &self,
        component: &Component,
        settings: &Settings<'_>,
        is_external: bool,
    ) -> Vec<Issue> {
        let can_have_indexes =
            T::TYPES == PlainType::TYPES && (!is_external || indexes::is_postgres(component));
        let found = [
            indexes::read(component, settings, can_have_indexes).err(),
            encryption::unfinished_switch(component, settings),
            T::check(settings),
            encryption::keys(component, settings).err(),
            written_durability(settings).err(),
            default_ttl_seconds(settings).err(),
            written_key_prefix(settings).err(),
            settings.switch("actorStateStore").err(),
        ];
        found.into_iter().flatten().collect()
    }

    fn prepare_for_plugin(&self, settings: &mut BTreeMap<String, String>, _: &str) {
        // The keys protect the values from the store.
        settings.retain(|name, _| !is_key_setting(name));
    }

    fn build(&self, assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<Vec<String>, Failure> {
        let Spec { component, name, ref settings, .. } = *spec;
        let backend = if T::IS_COMPOSITE { Backend::External } else { spec.backend };
        let encryption = encryption::read(assembly, component, settings, backend)?;
        let durability = durability(spec)?;
        let facts = StoreFacts {
            is_for_actors: settings.switch("actorStateStore")? == Some(true),
            is_spread: T::TYPES != PlainType::TYPES,
            type_name: component.type_name.clone(),
            settings: xxh3_64(settings.whole().as_bytes()),
        };

        let prefix = key_prefix(assembly, name, settings, backend)?;
        let start = prefix.start(assembly.app_id, assembly.namespace, name);
        if backend == Backend::External && !facts.is_spread {
            keep_actors_apart(assembly, spec, &prefix)?;
        }

        let mut state = StateComponent {
            name: name.into(),
            store: T::open(assembly, spec, start, &encryption)?,
            encryption,
            prefix,
            outbox: None,
            ttl_default_seconds: default_ttl_seconds(settings)?,
            outbound: assembly.policy(name, ComponentBlock::Statestore, Direction::Outbound)?,
        };

        // A store that is left out by `ignoreErrors` must not fail the start later, when the actors get their store.
        let needs = [
            ("actorStateStore", Feature::Actors, facts.is_for_actors),
            ("ttlInSeconds", Feature::Lifetimes, state.ttl_default_seconds > Some(0)),
        ];
        for (setting, feature, is_needed) in needs {
            if is_needed && let Err(lacking) = state.store.may_support(feature) {
                return Err(settings.unusable(setting, &lacking.to_string()).into());
            }
        }

        indexes::add_keeper(assembly, spec, &state)?;
        let adopts = adoption::read(assembly, spec)?;
        state.outbox = outbox::start(assembly, spec, &state, adopts.as_ref())?;
        if let Some(adopts) = adopts {
            assembly.built.insert(name.to_owned(), Arc::new(adopts));
        }
        let capabilities = listed_capabilities(&state, durability);
        assembly.built.insert(name.to_owned(), Arc::new(facts));
        assembly.built.insert(name.to_owned(), Arc::new(state));
        Ok(capabilities)
    }

    fn verify<'a>(
        &self,
        assembly: &'a mut Assembly<'_>,
        spec: Spec<'a>,
    ) -> BoxFuture<'a, Result<(), Failure>> {
        Box::pin(async move {
            T::verify(assembly, spec.component).await?;
            verify(assembly, spec).await
        })
    }
}

/// Applies `keyPrefix: namespace` to the actors in an external store, which have a prefix of their own.
fn keep_actors_apart(
    assembly: &mut Assembly<'_>,
    spec: &Spec<'_>,
    prefix: &KeyPrefix,
) -> Result<(), Failure> {
    let has_actors = actor_store::name(assembly.declared) == spec.name;
    let is_asked_for = has_actors && *prefix == KeyPrefix::Namespace;
    assembly.add_scoping(spec, "actors", is_asked_for).map(drop)
}

/// Apart from the generic factory, so that it is compiled once.
fn verify<'a>(
    assembly: &'a mut Assembly<'_>,
    spec: Spec<'a>,
) -> BoxFuture<'a, Result<(), Failure>> {
    let Spec { component, settings, .. } = spec;
    Box::pin(async move {
        let sqlite_file = dapr_data::unread_sqlite_file(assembly, component, &settings)?;
        dapr_data::report_hidden_data(assembly, component, sqlite_file).await?;
        let allows_unencrypted = settings.switch(encryption::ALLOW_UNENCRYPTED)? == Some(true);
        encryption::guard(assembly, component, allows_unencrypted).await
    })
}

/// The capabilities that the metadata API lists.
fn listed_capabilities(state: &StateComponent, durability: Durability) -> Vec<String> {
    let mut names = match &state.store {
        AnyStore::External(store) => store.capabilities().to_vec(),
        AnyStore::Embedded(_) => {
            // Make the weaker guarantee visible among the capabilities.
            let relaxed = (durability == Durability::Relaxed).then_some("RELAXED_DURABILITY");
            STATE_CAPABILITIES.iter().copied().chain(relaxed).collect()
        }
    };
    if state.store.can_list() {
        names.push("QUERY_API");
    }

    if state.encryption.primary.is_some() {
        names.push("ENCRYPTED");
    }
    owned(&names)
}

/// The key prefix of the state store `name`. A literal one stays as written, since stored keys have it that way.
fn key_prefix(
    assembly: &mut Assembly<'_>,
    name: &str,
    settings: &Settings<'_>,
    backend: Backend,
) -> Result<KeyPrefix, Issue> {
    let configured = settings.text("keyPrefix");
    let prefix = written_key_prefix(settings)?;
    let (KeyPrefix::Literal(lower), Some(written)) = (&prefix, configured) else {
        return Ok(prefix);
    };
    if backend == Backend::External && written != lower {
        assembly.notices.push(format!(
                "{name} has the keyPrefix {written}, and does not see keys that Dapr has saved with it: for those, write {lower}"
            ));
    }
    Ok(KeyPrefix::Literal(written.to_owned()))
}

fn durability(spec: &Spec<'_>) -> Result<Durability, Failure> {
    let Spec { component, name, backend, ref settings, .. } = *spec;
    match settings.text("durability") {
        Some(_) if backend == Backend::Memory => {
            let kind = &component.type_name;
            let what = format!(
                "component {name} asks for a durability, but a store of type {kind} keeps nothing"
            );
            let help =
                "remove the entry, or choose a type that persists data, such as state.outrigger";
            Err(Failure::new("OUTR-0015", Exit::Usage, what).at(&component.origin).help(help))
        }
        _ => Ok(written_durability(settings)?),
    }
}

fn written_durability(settings: &Settings<'_>) -> Result<Durability, Issue> {
    match settings.text("durability").map(str::to_ascii_lowercase).as_deref() {
        None | Some("flush") => Ok(Durability::Flush),
        Some("relaxed") => Ok(Durability::Relaxed),
        Some(_) => {
            let wanted = "flush (on disk before a write is answered) or relaxed";
            Err(settings.malformed("durability", wanted))
        }
    }
}

fn written_key_prefix(settings: &Settings<'_>) -> Result<KeyPrefix, Issue> {
    KeyPrefix::parse(settings.text("keyPrefix"))
        .map_err(|_| settings.malformed("keyPrefix", "a prefix without ||"))
}

fn default_ttl_seconds(settings: &Settings<'_>) -> Result<Option<i64>, Issue> {
    settings.integer("ttlInSeconds", -1..=i64::from(u32::MAX))
}
