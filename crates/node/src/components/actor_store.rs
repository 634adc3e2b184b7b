//! Gives actors the store behind a cache that is meant for them. They have their state in memory anyway.

use super::{Builder, cached::is_cache, unusable};
use outrigger_actors::api::StoreFacts;
use outrigger_command::failure::Failure;
use outrigger_resources::{Component, spellings::switch};
use outrigger_state::api::CachedComponent;
use std::sync::Arc;

/// The store of actors, unless another is marked.
pub(crate) const DEFAULT_NAME: &str = "statestore";

/// The component that is meant for actors: a marked store, a marked cache, or else the one with the default name.
pub(crate) fn meant<'a>(components: &[&'a Component]) -> Option<&'a Component> {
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
        let Some(cache) = self.built.of::<CachedComponent>().get(&meant.head.name) else {
            return Ok(());
        };
        let behind = cache.settings().store.clone();
        if behind == DEFAULT_NAME || stores.values().any(|it| it.is_for_actors) {
            return Ok(());
        }
        // Earlier releases have put their state there, so neither store can be chosen without losing some.
        if stores.contains_key(DEFAULT_NAME) {
            let help = format!(
                "move actorStateStore to {behind}; or remove it, if actors are to keep the state that they have in {DEFAULT_NAME}"
            );
            return Err(unusable(meant, &"it has actorStateStore, and actors do not use a cache")
                .help(help));
        }
        if let Some(facts) = stores.get(&behind) {
            let facts = StoreFacts { is_for_actors: true, ..StoreFacts::clone(facts) };
            self.built.insert(behind, Arc::new(facts));
        }
        Ok(())
    }
}
