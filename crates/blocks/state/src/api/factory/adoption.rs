//! The entry `adopts` of a state store or a cache, and the renames that need it or that it cannot cover.

use super::{
    is_cache,
    outbox::{PUBSUB, TOPIC},
};
use crate::{
    api::{CachedComponent, StateComponent, leftovers::misdirected},
    tables::MARKS,
};
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::Level;
use outrigger_resources::{Component, Issue};
use outrigger_server::{
    Adopts,
    factory::{Assembly, Backend, Spec, unusable},
    storage_name,
};
use outrigger_work::Scan;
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

/// Refuses a reload that renames a store while sagas hold locks in it. Only a reload knows that the two names mean one store.
pub(super) async fn verify_store(
    assembly: &Assembly<'_>,
    component: &Component,
) -> Result<(), Failure> {
    let name = &component.head.name;
    let (Some(previous), Some(own)) =
        (assembly.previous, assembly.built.of::<StateComponent>().get(name))
    else {
        return Ok(());
    };
    let Some(former) = removed_from_place(assembly, own).next() else { return Ok(()) };
    if previous.of::<StateComponent>().contains_key(name) {
        return Ok(());
    }
    let has_marks = async {
        let snapshot = assembly
            .runtime
            .space(Backend::Engine)
            .ok()?
            .snapshot(Level::Linearizable)
            .await
            .ok()?;
        let marks = MARKS.range(&(storage_name(assembly.namespace, &former.name),));
        Some(Scan::new(&*snapshot, &MARKS, marks).next().await.ok()?.is_some())
    };
    let world = &**assembly.runtime.world();
    if !matches!(
        within(world, Deadline::after(world, SEARCH_TIMEOUT), has_marks).await,
        Ok(Some(true))
    ) {
        return Ok(());
    }
    let why = format!("the locks of sagas on its keys are held under the name {}", former.name);
    Err(unusable(component, &why).help("keep that name until those sagas have ended"))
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
        && let Ok(Ok(Some(leftover))) =
            within(world, due, misdirected(cache, &assembly.built)).await
    {
        return Err(unusable(component, &"the writes that it adopts are for another store")
            .help(leftover.remedy));
    }
    Ok(())
}
