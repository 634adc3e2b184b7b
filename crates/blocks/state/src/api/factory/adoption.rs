//! The entry `adopts` of a state store or a cache, and the renames that need it or that it cannot cover.

use super::{
    is_cache,
    outbox::{PUBSUB, TOPIC},
};
use crate::{
    api::{CachedComponent, StateComponent, leftovers::misdirected, queues::caches},
    cache::{backlog, flushers},
    tables::{MARKS, WRITTEN},
};
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, StoreFault};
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
    let is_gone = |old: &&Arc<StateComponent>| !assembly.names_in_files.contains(&&*old.name);
    let mut gone = previous.of::<StateComponent>().values().filter(is_gone);
    let Some(former) = gone.find(|old| old.store.is_same_place(&own.store)) else { return Ok(()) };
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

/// Refuses a cache that adopts the writes for another store, and warns of one that seems to be renamed without adopting.
pub(super) async fn verify_cache(
    assembly: &mut Assembly<'_>,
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
    let Ok(Ok(Some(name))) = within(world, due, running_predecessor(assembly, cache)).await else {
        return Ok(());
    };
    let why = format!(
        "other runtimes may write back to its store as {name}, and their flushes would replace its newer writes"
    );
    let advice = Adopts { name, is_embedded: false }.advice("it");
    assembly.warn_or_refuse(
        component,
        &why,
        format!("if it is that cache with a new name, {advice}"),
    )
}

/// If `cache` is new: the name of a cache of its store that these files lack, and that other runtimes flush.
async fn running_predecessor(
    assembly: &Assembly<'_>,
    cache: &CachedComponent,
) -> Result<Option<String>, StoreFault> {
    let own = cache.settings();
    let snapshot = cache.space.snapshot(Level::Linearizable).await?;
    let used =
        Scan::new(&*snapshot, &WRITTEN, WRITTEN.range(&(assembly.storage_name(),))).rows().await?;
    let was_here = |owner: &_| {
        assembly.previous.is_some_and(|all| caches(all).any(|(_, it)| it.owner == *owner))
    };
    if was_here(&own.owner) || used.iter().any(|row| row.key == own.owner) {
        return Ok(None);
    }
    // A store that these files lack may have been renamed too.
    let is_other_store =
        |name: &str| name != own.store && assembly.built.of::<StateComponent>().contains_key(name);
    for row in used {
        let (_, name) = &row.key;
        let own_members = usize::from(was_here(&row.key));
        let (_, flushed) = backlog(&*snapshot, &row.key).await?;
        if !assembly.declared.iter().any(|it| is_cache(it) && Adopts::answers_to(it, name))
            && !is_other_store(&flushed.store)
            && flushers(&cache.space, &row.key).member_count().await > own_members
        {
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}
