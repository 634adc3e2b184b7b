//! Reads the entry `adopts` of a state store or a cache, and refuses one that would send work to the wrong place.

use super::{
    is_cache,
    outbox::{PUBSUB, TOPIC},
};
use crate::api::{CachedComponent, StateComponent, leftovers::other_store_of_writes};
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, within};
use outrigger_resources::{Component, Issue};
use outrigger_server::{
    Adopts,
    factory::{Assembly, Spec, unusable},
};
use std::{sync::Arc, time::Duration};

/// How long a store that is down holds up a start or a reload.
const SEARCH_TIMEOUT: Duration = Duration::from_secs(1);

/// The entry, unless another component has the same queue: each would pass on the other's work, to its own destination. This goes by
/// the documents, since an outbox begins to publish as soon as it is built.
pub(super) fn read(assembly: &Assembly<'_>, spec: &Spec<'_>) -> Result<Option<Adopts>, Issue> {
    let Some(adopts) = Adopts::read(&spec.settings)? else { return Ok(None) };
    let own = spec.component;
    let has_other_destination = |other: &Component| {
        if is_cache(own) {
            return is_cache(other);
        }
        other.entry(TOPIC).is_some()
            && [PUBSUB, TOPIC].iter().any(|entry| other.literal(entry) != own.literal(entry))
    };

    let mut others = assembly.declared.iter().filter(|other| other.head.name != spec.name);
    match others
        .find(|other| Adopts::answers_to(other, &adopts.name) && has_other_destination(other))
    {
        Some(other) => {
            let why = format!(
                "the component {} passes on the work of {} too",
                other.head.name, adopts.name
            );
            Err(spec.settings.unusable(Adopts::SETTING, &why))
        }
        None => Ok(Some(adopts)),
    }
}

/// The stores that a reload removes from the files, and that keep their keys where `own` does. It may be one of them, renamed.
pub(super) fn removed_from_place<'a>(
    assembly: &Assembly<'a>,
    own: &StateComponent,
) -> impl Iterator<Item = &'a Arc<StateComponent>> {
    let previous =
        assembly.previous.into_iter().flat_map(|all| all.of::<StateComponent>().values());
    previous.filter(move |old| {
        !assembly.names_in_files.contains(&&*old.name) && old.store.is_same_place(&own.store)
    })
}

/// Refuses a cache that adopts the writes for another store.
pub(super) async fn verify_cache(
    assembly: &Assembly<'_>,
    component: &Component,
) -> Result<(), Failure> {
    let Some(cache) = assembly.built.of::<CachedComponent>().get(&component.head.name) else {
        return Ok(());
    };

    let world = &**assembly.runtime.world();
    let due = Deadline::after(world, SEARCH_TIMEOUT);
    if component.entry(Adopts::SETTING).is_some()
        && let Ok(Ok(Some(store))) =
            within(world, due, other_store_of_writes(cache, &assembly.built)).await
    {
        return Err(unusable(component, &"the writes that it adopts are for another store")
            .help(format!("let the cache name the store {store} until they are flushed")));
    }
    Ok(())
}
