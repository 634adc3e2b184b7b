//! Which store actors use. In place of a cache they get the store behind it, since they have their state in memory anyway.

use super::is_cache;
use crate::{
    Feature,
    api::{CachedComponent, StateComponent},
};
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, spellings::switch};
use outrigger_server::{
    Components,
    factory::{Assembly, unusable},
};
use std::sync::Arc;

/// The store of actors, unless another is marked.
const DEFAULT_NAME: &str = "statestore";

/// What actors must know of the state store of its name.
#[derive(Clone, Debug)]
pub struct StoreFacts {
    /// Whether it has `actorStateStore`.
    pub is_for_actors: bool,
    /// Whether it has shards or sites.
    pub is_spread: bool,
    /// Its type, such as `state.redis`.
    pub type_name: String,
    /// A hash of its type and settings.
    pub settings: u64,
}

impl outrigger_server::Component for StoreFacts {}

/// The name of the store that actors use.
#[must_use]
pub fn among(built: &Components) -> &str {
    let marked = built.of::<StoreFacts>().iter().find(|(_, facts)| facts.is_for_actors);
    marked.map_or(DEFAULT_NAME, |(name, _)| name)
}

/// Whether actors use the store `store`, and a document says so.
#[must_use]
pub fn is_chosen(components: &[&Component], store: &str) -> bool {
    let names_it =
        |component: &Component| !is_cache(component) || component.literal("store") == Some(store);
    name(components) == store
        && meant(components).is_some_and(|component| is_marked(component) && names_it(component))
}

fn is_marked(component: &Component) -> bool {
    component.literal("actorStateStore").is_some_and(|value| switch(value) == Ok(true))
}

/// What [`among`] will say, from the documents alone.
#[must_use]
pub fn name<'a>(components: &[&'a Component]) -> &'a str {
    let has_default = components
        .iter()
        .any(|component| component.head.name == DEFAULT_NAME && !is_cache(component));
    match meant(components) {
        Some(store) if !is_cache(store) => &store.head.name,
        // Beside a store with the default name, 0.3 has put their state into that.
        Some(cache) if !has_default => cache.literal("store").unwrap_or_default(),
        _ => DEFAULT_NAME,
    }
}

/// The component that is meant for actors: a marked store, a marked cache, or else the one with the default name.
fn meant<'a>(components: &[&'a Component]) -> Option<&'a Component> {
    let marked = components
        .iter()
        .copied()
        .filter(|component| is_marked(component))
        .min_by_key(|component| (is_cache(component), &component.head.name));
    marked.or_else(|| {
        components.iter().copied().find(|component| component.head.name == DEFAULT_NAME)
    })
}

/// Settles which store it is, and checks its capabilities. All components have been built.
pub(crate) fn place(assembly: &mut Assembly<'_>) -> Result<(), Failure> {
    let Some(meant) = meant(assembly.declared) else { return Ok(()) };
    pass_cache_by(assembly, meant)?;
    // Without the mark, the app may have no actors.
    if is_marked(meant)
        && let Some(state) = assembly.built.of::<StateComponent>().get(among(&assembly.built))
        && let Err(lacking) = state.store.capabilities().check(Feature::Actors)
    {
        let remedy = "move actorStateStore to another store".to_owned();
        // A store with the mark was checked when it was built. Here, the mark is on its cache.
        if state.store.may_support(Feature::Actors).is_err() {
            return Err(unusable(meant, &lacking).help(remedy));
        }
        return assembly.warn_or_refuse(meant, &lacking.to_string(), remedy);
    }
    Ok(())
}

/// If the component that is `meant` for actors is a cache, marks the store behind it.
fn pass_cache_by(assembly: &mut Assembly<'_>, meant: &Component) -> Result<(), Failure> {
    let stores = assembly.built.of::<StoreFacts>();
    let Some(cache) = assembly.built.of::<CachedComponent>().get(&meant.head.name) else {
        return Ok(());
    };
    let behind = cache.settings().store.clone();
    if behind == DEFAULT_NAME || stores.values().any(|store| store.is_for_actors) {
        return Ok(());
    }

    if let Some(default) = stores.get(DEFAULT_NAME) {
        let why =
            format!("it has actorStateStore, but actors use {DEFAULT_NAME} rather than a cache");
        let help =
            format!("move actorStateStore to {behind}; or remove it, if actors are to stay there");
        if default.type_name == "state.in-memory" {
            return Err(unusable(meant, &why).help(help));
        }
        return assembly.warn_or_refuse(meant, &why, help);
    }

    if let Some(facts) = stores.get(&behind) {
        let facts = StoreFacts { is_for_actors: true, ..StoreFacts::clone(facts) };
        assembly.built.insert(behind, Arc::new(facts));
    }
    Ok(())
}
