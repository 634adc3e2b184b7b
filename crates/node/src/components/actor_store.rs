//! Gives actors the store behind a cache that is meant for them. They have their state in memory anyway.

use super::{Builder, cached::is_cache, unusable};
use outrigger_actors::api::StoreFacts;
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, spellings::switch};
use outrigger_state::api::CachedComponent;
use std::sync::Arc;

/// The store of actors, unless another is marked.
const DEFAULT_NAME: &str = "statestore";

/// The name of the store that actors use.
pub(crate) fn name<'a>(components: &[&'a Component]) -> &'a str {
    let has_default = components.iter().any(|it| it.head.name == DEFAULT_NAME && !is_cache(it));
    match meant(components) {
        Some(store) if !is_cache(store) => &store.head.name,
        // Beside a store with the default name, earlier releases have put their state into that.
        Some(cache) if !has_default => cache.literal("store").unwrap_or_default(),
        _ => DEFAULT_NAME,
    }
}

/// The component that is meant for actors: a marked store, a marked cache, or else the one with the default name.
fn meant<'a>(components: &[&'a Component]) -> Option<&'a Component> {
    let is_marked =
        |it: &&Component| it.literal("actorStateStore").is_some_and(|it| switch(it) == Ok(true));
    let marked =
        components.iter().copied().filter(is_marked).min_by_key(|it| (is_cache(it), &it.head.name));
    marked.or_else(|| components.iter().copied().find(|it| it.head.name == DEFAULT_NAME))
}

impl Builder<'_> {
    /// All `components` have been built.
    pub(super) fn place_actors(&mut self, components: &[&Component]) -> Result<(), Failure> {
        let stores = self.built.of::<StoreFacts>();
        let Some(meant) = meant(components) else { return Ok(()) };
        if stores.get(&meant.head.name).is_some_and(|it| it.is_for_actors && it.is_spread) {
            let why = "it has actorStateStore, but actors cannot use shards or sites";
            return self.warn_or_refuse(meant, why, "move that entry to a plain store".to_owned());
        }
        let Some(cache) = self.built.of::<CachedComponent>().get(&meant.head.name) else {
            return Ok(());
        };
        let behind = cache.settings().store.clone();
        if behind == DEFAULT_NAME || stores.values().any(|it| it.is_for_actors) {
            return Ok(());
        }
        if let Some(default) = stores.get(DEFAULT_NAME) {
            let why = format!(
                "it has actorStateStore, but actors use {DEFAULT_NAME} rather than a cache"
            );
            let help = format!(
                "move actorStateStore to {behind}; or remove it, if actors are to stay there"
            );
            if default.type_name == "state.in-memory" {
                return Err(unusable(meant, &why).help(help));
            }
            return self.warn_or_refuse(meant, &why, help);
        }
        if let Some(facts) = stores.get(&behind) {
            let facts = StoreFacts { is_for_actors: true, ..StoreFacts::clone(facts) };
            self.built.insert(behind, Arc::new(facts));
        }
        Ok(())
    }
}
