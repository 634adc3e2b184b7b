//! The entry `adopts` of a state store or a cache.

use super::{
    is_cache,
    outbox::{PUBSUB, TOPIC},
};
use crate::{
    api::{
        CachedComponent, StateComponent,
        leftovers::{locks, misdirected},
        pending::stored_name,
        queues::caches,
    },
    cache::{backlog, flushers},
    tables::WRITTEN,
};
use outrigger_command::failure::Failure;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_resources::{Component, Issue};
use outrigger_server::{
    Adopts,
    factory::{Assembly, Backend, Spec, unusable},
};
use outrigger_work::{LEASE, Scan};
use std::time::Duration;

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
        own.entry(TOPIC).is_some()
            && other.entry(TOPIC).is_some()
            && [PUBSUB, TOPIC].iter().any(|entry| other.literal(entry) != own.literal(entry))
    };
    let mut others = assembly.declared.iter().filter(|other| other.head.name != spec.name);
    match others.find(|other| has_or_adopts(other, &adopts.name) && has_other_destination(other)) {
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
    let same =
        previous.of::<StateComponent>().values().filter(|it| it.store.is_same_place(&own.store));
    let mut former = Vec::from_iter(same.map(|it| stored_name(previous, &it.name)));
    former.retain(|former| {
        !assembly.declared.iter().any(|it| !is_cache(it) && has_or_adopts(it, former))
    });
    if former.is_empty() {
        return Ok(());
    }
    let Ok(space) = assembly.runtime.space(Backend::Engine) else { return Ok(()) };
    let world = &**assembly.runtime.world();
    let search = locks::find(&space, assembly.namespace, assembly.app_id, &assembly.built);
    let found = within(world, Deadline::after(world, SEARCH_TIMEOUT), search).await;
    match found.into_iter().flatten().flatten().find(|it| former.contains(&&*it.name)) {
        Some(held) => Err(unusable(component, &held).help(held.remedy)),
        None => Ok(()),
    }
}

/// Refuses a cache that adopts the writes for another store, or that should adopt and does not.
pub(super) async fn verify_cache(
    assembly: &Assembly<'_>,
    component: &Component,
) -> Result<(), Failure> {
    let Some(cache) = assembly.built.of::<CachedComponent>().get(&component.head.name) else {
        return Ok(());
    };
    let world = &**assembly.runtime.world();
    let due = || Deadline::after(world, SEARCH_TIMEOUT);
    if component.entry(Adopts::SETTING).is_some() {
        let Ok(Ok(Some(leftover))) =
            within(world, due(), misdirected(cache, &assembly.built)).await
        else {
            return Ok(());
        };
        return Err(unusable(component, &"the writes that it adopts are for another store")
            .help(leftover.remedy));
    }
    let search = || within(world, due(), running_predecessor(assembly, cache));
    if !cache.settings().writes_back || !matches!(search().await, Ok(Ok(Some(_)))) {
        return Ok(());
    }
    // A runtime that has crashed counts as running until its lease ends.
    world.sleep(LEASE).await;
    let Ok(Ok(Some(name))) = search().await else { return Ok(()) };
    let why = format!(
        "other runtimes write back to its store as {name}, and their flushes would replace its newer writes"
    );
    Err(unusable(component, &why).help(Adopts { name, is_embedded: false }.advice("it")))
}

/// If `cache` is new: the name of a cache of its store that these files lack, and that other runtimes flush. That is a rolling rename.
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
    for row in used {
        let (_, name) = &row.key;
        let (_, flushed) = backlog(&*snapshot, &row.key).await?;
        if !assembly.declared.iter().any(|it| is_cache(it) && has_or_adopts(it, name))
            && (flushed.store.is_empty() || flushed.store == own.store)
            && flushers(&cache.space, &row.key).member_count().await
                > usize::from(was_here(&row.key))
        {
            return Ok(Some(name.clone()));
        }
    }
    Ok(None)
}

fn has_or_adopts(component: &Component, name: &str) -> bool {
    let former = component.literal(Adopts::SETTING).and_then(Adopts::parse);
    component.head.name == name || former.is_some_and(|it| it.name == name)
}
