//! Delayed events whose broker the app no longer has: finds them, and runs their adoption.

use super::{PubsubComponent, readers::Readers};
use crate::{
    AnyBroker,
    adoption::{Former, Heir},
    later::{BATCH, Delayed},
    outbox::OUTBOX,
    survey,
    tables::{LATER, Later, OUTGOING},
};
use outrigger_command::failure::Failure;
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, StoreFault};
use outrigger_server::{
    Adopts, Component, Components, Host,
    factory::{Assembly, Backend, Spec},
    problems::stored_apps,
    queues::{Backlog, Content, Place, Queue, Work},
    roles::Search,
};
use outrigger_work::Scan;
use std::{
    collections::BTreeSet,
    sync::{Arc, OnceLock},
    time::Duration,
};
use tokio_util::sync::{CancellationToken, DropGuard};

/// How long another app has to adopt an event of its own that is due.
const OVERDUE_AFTER: Duration = Duration::from_secs(30);

/// The entry `adopts` of the broker of its name.
#[derive(Debug)]
struct Adoption {
    former: Former,
    /// It starts once the component is in use, and ends with it.
    running: OnceLock<DropGuard>,
}

impl Component for Adoption {}

impl AnyBroker {
    /// `None` if it has no store for delayed events.
    pub(super) fn delayed(&self) -> Option<&Delayed> {
        match self {
            Self::Embedded(broker) => Some(&broker.publisher.delayed),
            Self::External(_) => self.outgoing().map(|outgoing| &outgoing.delayed),
        }
    }
}

pub(super) fn add_adoption(assembly: &mut Assembly<'_>, spec: &Spec<'_>) -> Result<(), Failure> {
    let Some(Adopts { name, is_embedded }) = Adopts::read(&spec.settings)? else { return Ok(()) };
    if spec.backend == Backend::Memory {
        let why = "a broker in memory would lose the events";
        return Err(spec.settings.unusable(Adopts::SETTING, why).into());
    }
    let namesakes = assembly.names_in_files.iter().filter(|other| **other == name).count();
    if namesakes > usize::from(name == spec.name) {
        let why = format!("the files still have a component {name}, whose events it would take");
        return Err(spec.settings.unusable(Adopts::SETTING, &why).into());
    }

    let former = if is_embedded {
        Former { name, app: Some(assembly.storage_name()) }
    } else {
        Former { name: format!("{}/{name}", assembly.storage_name()), app: None }
    };
    assembly
        .built
        .insert(spec.name.to_owned(), Arc::new(Adoption { former, running: OnceLock::new() }));
    Ok(())
}

pub(crate) fn start_adoptions(host: &Host, components: &Components) {
    for (name, adoption) in components.of::<Adoption>() {
        let of_component = components
            .of::<PubsubComponent>()
            .get(name)
            .and_then(|component| component.broker.delayed());
        let Some(delayed) = of_component.filter(|delayed| delayed.name != adoption.former.name)
        else {
            continue;
        };
        adoption.running.get_or_init(|| {
            let adopter = Delayed::new(delayed.space.clone(), &delayed.name);
            let former = adoption.former.clone();
            let stop = CancellationToken::new();
            let guard = stop.clone().drop_guard();
            let adopting = async move {
                stop.run_until_cancelled(adopter.adopt_all_of(&former)).await;
            };
            drop(host.world.spawn("adopted events", Box::pin(adopting)));
            guard
        });
    }
}

/// The broker of this stored name, if one of `components` adopts its events.
fn adopted<'a>(components: &'a Components, stored_name: &str) -> Option<&'a Former> {
    components
        .of::<Adoption>()
        .values()
        .map(|adoption| &adoption.former)
        .find(|former| former.name == stored_name)
}

/// The name of the external broker whose delayed events the broker `component` adopts.
pub(super) fn adopted_from_external<'a>(
    components: &'a Components,
    component: &str,
) -> Option<&'a str> {
    let former = &components.of::<Adoption>().get(component)?.former;
    // Only such a broker has the app in front of its stored name.
    former.name.rsplit_once('/').map(|(_, name)| name)
}

/// Whether one of `components` adopts the delayed events of the embedded broker called `name`.
#[must_use]
pub fn adopts_embedded_broker(components: &Components, name: &str) -> bool {
    adopted(components, name).is_some()
}

pub(crate) async fn find(search: Search<'_>) -> Result<Vec<Backlog>, StoreFault> {
    let Search { space, components, .. } = search;
    let readers = search.host.map(Readers::of).unwrap_or_default();
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let brokers = components.of::<PubsubComponent>();
    let app = StorageName::from(search.app);
    let mut names = BTreeSet::from_iter(stored_apps(&*snapshot, &LATER, |key| key.0).await?);
    names.extend(stored_apps(&*snapshot, &OUTGOING, |key| key.0).await?);
    for served in brokers.values().filter_map(|component| component.broker.delayed()) {
        if Arc::ptr_eq(served.space.engine(), space.engine()) {
            names.remove(&served.name);
        }
    }

    let mut backlogs = Vec::new();
    for stored in names.iter().filter(|name| !name.starts_with(OUTBOX)) {
        let owner = match stored.rsplit_once('/') {
            Some((owner, _)) if app != owner => continue,
            Some((_, name)) => Adopts { name: name.to_owned(), is_embedded: false },
            None => Adopts { name: stored.clone(), is_embedded: true },
        };
        let former = Former { name: stored.clone(), app: owner.is_embedded.then(|| app.clone()) };
        let is_adopted = adopted(components, stored).is_some();
        let first = Scan::new(&*snapshot, &LATER, LATER.range(&(stored.clone(),)))
            .limit(BATCH)
            .rows()
            .await?;
        let (adoptable, others): (Vec<_>, Vec<_>) =
            first.iter().partition(|row| former.yields(&row.value));
        let groups = survey::groups(&*snapshot, Some(stored)).await?;

        // An embedded broker is shared. Its other events concern the apps that have used it.
        let has_used = is_adopted
            || brokers.contains_key(stored)
            || groups.iter().any(|group| readers.owner_of(group) == app);
        let now = space.world().wall();
        let remedy_for_others = others
            .iter()
            .find_map(|row| remedy_for_other(stored, &row.value, Wall(row.key.1), now));
        let (remedy, work) = if !is_adopted && (!adoptable.is_empty() || !owner.is_embedded) {
            let work =
                if owner.is_embedded && groups.iter().any(|group| readers.owner_of(group) != app) {
                    // The runtimes of that subscriber move the events into their topics.
                    Work::OfOtherApps
                } else {
                    // Without a row here, the events are overdue and queue for their broker.
                    Work::Due(Wall(first.first().map_or(0, |row| row.key.1)))
                };
            (owner.advice("a broker"), work)
        } else if has_used && let Some(remedy) = remedy_for_others {
            (remedy, Work::OfOtherApps)
        } else {
            continue;
        };

        let place = if owner.is_embedded { Place::Embedded } else { Place::External(None) };
        let queue = Queue { name: owner.name, content: Content::Delayed(place) };
        backlogs.push(Backlog { queue, work, remedy });
    }
    Ok(backlogs)
}

/// What to do about an event of the embedded `broker` that this app cannot adopt. `None` while another app may yet do that.
fn remedy_for_other(broker: &str, later: &Later, due: Wall, now: Wall) -> Option<String> {
    let keep = format!("keep an embedded broker {broker} in any runtime until they are due");
    match Heir::of(later) {
        Heir::Nobody => Some(format!("{keep}, since they cannot be adopted")),
        Heir::Source(_) => {
            Some(format!("{keep}, unless the app whose id is their source adopts them"))
        }
        Heir::Publisher(app) if now.since(due) > OVERDUE_AFTER => {
            let entry = Adopts { name: broker.to_owned(), is_embedded: true };
            Some(format!("{}, or {keep}", entry.advice(&format!("a broker of the app {app}"))))
        }
        Heir::Publisher(_) => None,
    }
}
