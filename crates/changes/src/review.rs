//! Gathers the [`Facts`] of a change, and has it planned.
//!
//! | | the setup before | the work | if the store does not respond |
//! |---|---|---|---|
//! | [`at_start`] | the ledger | a search, and a longer one on suspicion | it warns and goes on; [`leftovers`](crate::leftovers) searches once the store is back |
//! | [`at_reload`] | the components in use | asks those components | it goes on, unless a saga may have been renamed |
//! | [`from_outside`] | the ledger | the same searches, and the word of the running runtimes | it fails; a pod needs only the ordered work |
//!
//! Each waits for the runtime's own store [for as long as that responds](App::while_store_responds). Only the search of an external
//! database has a timeout, after which its queues count as unreachable.

use crate::{
    first_look::FirstLook,
    ledger::{Ledger, queue_id},
    moves::Move,
    partial::Partial,
    planner::{Facts, Outage, Plan, SagaFinding, plan},
    rules::{Rule, Until, Verdict},
    sagas::Sagas,
    setup::{Documents, Setup},
    survey::{App, FIRST_SEARCH, OtherRuntimes, SearchResult, Unchecked, drain, ping},
    wording::how_to_empty,
};
use futures_util::future::join_all;
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_server::{
    Components,
    queues::{Backlog, CachedStore, Content, OpenQueue, Queue, Work},
};
use std::{collections::BTreeSet, time::Duration};

/// How long external databases are searched if the first search has left a doubt, and no runtime of the app runs.
const SEARCH_ON_SUSPICION: Duration = Duration::from_secs(15);
/// How long a runtime that is stopping has to finish its work, and the lease of one that has crashed to end.
pub(crate) const SETTLING_TIME: Duration = Duration::from_secs(5);

/// Plans the start of `app` with `components`.
pub fn at_start<'a>(
    app: &'a App<'a>,
    components: &'a Components,
    others: &'a dyn OtherRuntimes,
) -> BoxFuture<'a, Plan> {
    Box::pin(async move {
        let Some(look) = FirstLook::take(app, components, others).await else {
            return Plan::default();
        };
        let first = look.search;
        let before = look.remembered.unwrap_or_default().setup;
        let sagas = look.sagas.unwrap_or_default();
        let mut facts = Facts { backlog: first.backlog, sagas, ..app.facts() };
        let if_alone = plan(&before, &first.setup, &facts);
        let has_work = if_alone.has(&[Rule::Stranded, Rule::GivenUp, Rule::WorkWaits]);
        if !has_work && !if_alone.has(&[Rule::WorkUnseen, Rule::Unreachable, Rule::BrokerMissing]) {
            return if_alone;
        }

        facts.is_running = others.any_runs().await;
        if facts.is_running {
            let awaited = awaited_queues(&plan(&before, &first.setup, &facts));
            facts.released = left_earlier(&awaited, others).await;
            return plan(&before, &first.setup, &facts);
        }

        let began = app.world.wall();
        if has_work {
            app.world.sleep(SETTLING_TIME).await;
        }
        let second = app.search(components, SEARCH_ON_SUSPICION).await;
        facts.backlog = merge_searches(&facts.backlog, &second, began);
        let wanted = if second.ordered_failure.is_none() { second.setup } else { first.setup };
        plan(&before, &wanted, &facts)
    })
}

/// The queues for whose work `plan` waits.
fn awaited_queues(plan: &Plan) -> Vec<Queue> {
    let waiting =
        plan.steps.iter().filter(|step| step.rule.verdict() == Verdict::Wait(Until::WorkIsDone));
    waiting.filter_map(|step| Some(step.backlog()?.queue.clone())).collect()
}

/// Those of `queues` that no running runtime has, and that therefore hold no reload back. The records cannot tell, since they are
/// those of only one runtime.
async fn left_earlier(queues: &[Queue], others: &dyn OtherRuntimes) -> Vec<Queue> {
    let answers =
        join_all(Vec::from_iter(queues.iter().map(|queue| others.do_without(queue)))).await;
    let answered = queues.iter().zip(answers);
    answered.filter(|(_, is_left)| *is_left).map(|(queue, _)| queue.clone()).collect()
}

/// The work that two searches show together. `began` is a time between them.
pub(crate) fn merge_searches(
    first: &[Backlog],
    second: &SearchResult,
    began: Wall,
) -> Vec<Backlog> {
    let mut merged = second.backlog.clone();
    for backlog in &mut merged {
        // If the oldest work is newer than the wait, somebody has passed the earlier work on.
        if matches!(backlog.work, Work::Due(since) if since > began) && !first.contains(backlog) {
            backlog.work = Work::Attended;
        }
    }

    // What has been seen is gone only when a search says so.
    let is_unknown = |seen: &&Backlog| {
        !second.is_complete()
            || second.backlog.iter().any(|backlog| {
                backlog.queue.name == seen.queue.name
                    && matches!(backlog.work, Work::Unseen | Work::Unreachable)
            })
    };
    merged.extend(first.iter().filter(is_unknown).cloned());
    merged
}

/// Plans as much of a reload as `documents` tell, so that a change that is held back anyway is not built.
/// `declared` has the names of all components that the files of this process have had.
#[must_use]
pub fn before_building(
    in_use: &Components,
    declared: &BTreeSet<String>,
    documents: &Documents<'_>,
) -> Plan {
    let before =
        Setup { replaced_defaults: declared.clone(), actor_store: None, ..Setup::of(in_use) };
    plan(&before, &Setup::of_documents(documents), &Facts::default())
}

/// Plans what [`at_reload`] cannot tell a running pod: whether its `new` components are only a part of a change.
#[must_use]
pub fn of_part(app: &App<'_>, old: &Components, new: &Components, partial: Partial) -> Plan {
    // Only the reload knows whether there are actors that would move.
    let before = Setup { actor_store: None, ..Setup::of(old) };
    plan(&before, &Setup::of(new), &Facts { partial: Some(partial), ..app.facts() })
}

/// A reload whose components have been built.
pub struct Reload<'a> {
    /// The components in use.
    pub old: &'a Components,
    /// Their successors.
    pub new: &'a Components,
    /// The names of the components whose settings differ.
    pub changed: Vec<&'a str>,
    /// The other runtimes of the app.
    pub others: &'a dyn OtherRuntimes,
}

/// Plans a reload. Also returns the queues that lose their components, which must [linger](crate::handover::linger) if it is applied.
///
/// # Errors
/// If the actors of a pod get another store, and the ledger cannot be read.
pub fn at_reload<'a>(
    app: &'a App<'a>,
    reload: Reload<'a>,
) -> BoxFuture<'a, Result<(Plan, Vec<OpenQueue>), Unchecked>> {
    Box::pin(async move {
        let Reload { old, new, changed, others } = reload;
        let (mut abandoned, new_queues) = queues_of_reload(app, old, new).await;
        let mut before = Setup::of(old).with_queues(&abandoned);
        let wanted = Setup::of(new).with_queues(&new_queues);
        let is_actor_store_changed = before.actor_store != wanted.actor_store;
        before.actor_store = app.host.and_then(|host| outrigger_actors::api::store_in_use(host));
        if app.is_pod && before.actor_store.is_none() && is_actor_store_changed {
            // Other pods may host actors, although the app of this one has not started yet.
            before.actor_store = Ledger(app).actor_store().await?;
        }

        let sagas = Sagas { loaded: &old.workflows, wanted: new, others };
        let sagas = match sagas.find(app).await {
            Ok(findings) => findings,
            Err(_) if sagas.may_have_rename() => vec![SagaFinding::Unchecked],
            Err(_) => Vec::new(),
        };
        let mut trials = Vec::new();
        for name in changed.into_iter().filter(|name| before.records.contains_key(*name)) {
            trials.push(try_out(app, name, old, new));
        }
        let outages = join_all(trials).await.into_iter().flatten().collect();
        let mut facts = Facts { is_running: true, outages, sagas, ..app.facts() };

        // Looking into a queue can take seconds, so only those are looked into whose work would hold the change back.
        abandoned.retain(|open| wanted.owner_of(&open.queue).is_none());
        let mut drains = Vec::new();
        for open in &abandoned {
            let backlog = vec![backlog_of(open, Work::Attended)];
            let if_full = plan(&before, &wanted, &Facts { backlog, ..Facts::default() });
            if if_full.has(&[Rule::WorkWaits, Rule::BrokerMissing, Rule::RenamedWithLocks]) {
                drains.push(async move { backlog_of(open, drain(app, open).await) });
            }
        }
        facts.backlog = join_all(drains).await;
        facts.backlog.extend(refused_writes(app, &before, &wanted, new).await);

        // Nothing passes locks on.
        abandoned.retain(|open| open.queue.content != Content::Locks);
        Ok((plan(&before, &wanted, &facts), abandoned))
    })
}

/// The queues of the `old` and of the `new` components.
async fn queues_of_reload(
    app: &App<'_>,
    old: &Components,
    new: &Components,
) -> (Vec<OpenQueue>, Vec<OpenQueue>) {
    let mut queues = app.open_queues(old);
    let old_count = queues.len();
    queues.extend(app.open_queues(new));
    let (old_queues, new_queues) = queues.split_at(old_count);
    // Caches that stay as they are keep their queues, whatever those are called. So most reloads do not wait for the store.
    if queues_of_writes(old_queues) != queues_of_writes(new_queues) {
        // If this fails, no new cache counts as an heir. The queues of the old ones are then looked into, by their carriers.
        drop(app.resolve_names(&mut queues).await);
    }
    let new_queues = queues.split_off(old_count);
    (queues, new_queues)
}

fn queues_of_writes(queues: &[OpenQueue]) -> Vec<&Queue> {
    let queues = queues.iter().map(|open| &open.queue);
    queues.filter(|queue| matches!(queue.content, Content::Writes(_))).collect()
}

/// The pending writes that a cache would refuse although it keeps its queue. A write names its store as that was when the write
/// was accepted. It follows a store that gets another name or another address, but not one that gets both, even in two steps.
async fn refused_writes(
    app: &App<'_>,
    before: &Setup,
    wanted: &Setup,
    components: &Components,
) -> Vec<Backlog> {
    let former_stores = cached_stores(before);
    let is_redirected = |new: &CachedStore| {
        former_stores.iter().any(|(_, old)| *old != new && new.takes_writes_for(old))
    };
    if !cached_stores(wanted).iter().any(|(_, store)| is_redirected(store)) {
        return Vec::new();
    }

    // Without a host the search writes nothing, and pending writes are in no external system.
    let observer = App { host: None, ..app.clone() };
    let SearchResult { setup, mut backlog, .. } = observer.search(components, Duration::ZERO).await;
    let mut redirected = cached_stores(&setup);
    redirected.retain(|(_, store)| is_redirected(store));
    backlog.retain(|Backlog { queue, .. }| {
        let Content::Writes(store) = &queue.content else { return false };
        redirected.iter().any(|(name, _)| *name == queue.name)
            && former_stores.iter().any(|(_, old)| old.takes_writes_for(store))
    });
    backlog
}

/// The store behind each cache, after the name of the cache's queue.
fn cached_stores(setup: &Setup) -> Vec<(&str, &CachedStore)> {
    let mut stores = Vec::new();
    for queue in setup.records.values().flat_map(|record| &record.queues) {
        if let Content::Writes(store) = &queue.content {
            stores.push((queue.name.as_str(), store));
        }
    }
    stores
}

fn backlog_of(open: &OpenQueue, work: Work) -> Backlog {
    let remedy = how_to_empty(&open.queue.content).to_owned();
    Backlog { queue: open.queue.clone(), work, remedy }
}

async fn try_out(app: &App<'_>, name: &str, old: &Components, new: &Components) -> Option<Outage> {
    let why = ping(app.world, new.probes.get(name)).await.err()?.to_string();
    ping(app.world, old.probes.get(name)).await.ok()?;
    Some(Outage { component: name.to_owned(), why })
}

/// A change that is looked at by a process which does not run the app yet: a new pod, or `outrigger check`.
pub struct Outside<'a> {
    /// The wanted components.
    pub components: &'a Components,
    /// The names of further components that exist, and that the app does not get.
    pub withdrawn: Vec<String>,
    /// The components that work in another runtime, and not here.
    pub outages: Vec<Outage>,
    /// The moves from the embedded store that something is in the way of.
    pub moves: Vec<Move>,
    /// The runtimes of the app.
    pub others: &'a dyn OtherRuntimes,
}

impl<'a> Outside<'a> {
    /// A change about which nothing is known but its `components`.
    #[must_use]
    pub fn new(components: &'a Components, others: &'a dyn OtherRuntimes) -> Self {
        Self { components, withdrawn: Vec::new(), outages: Vec::new(), moves: Vec::new(), others }
    }
}

/// Plans such a change. It writes nothing.
///
/// # Errors
/// If the store cannot be read.
pub fn from_outside<'a>(
    app: &'a App<'a>,
    outside: Outside<'a>,
) -> BoxFuture<'a, Result<Plan, Unchecked>> {
    Box::pin(async move {
        let Outside { components, withdrawn, outages, moves, others } = outside;
        let remembered = Ledger(app).read().await?;
        let before = &remembered.setup;
        let sagas = Sagas { loaded: &[], wanted: components, others };
        let sagas = sagas.find(app).await?;
        let (mut wanted, backlog) = search_from_outside(app, components, FIRST_SEARCH).await?;
        wanted.withdrawn.extend(withdrawn);

        let is_running = !backlog.is_empty() && others.any_runs().await;
        let partial = app.is_pod.then(Partial::default);
        let mut facts =
            Facts { backlog, is_running, outages, sagas, moves, partial, ..app.facts() };
        let is_in_doubt = plan(before, &wanted, &facts).has(&[Rule::WorkUnseen, Rule::Unreachable]);
        if is_in_doubt && !is_running && !app.allows_leftovers {
            // A start would search as long, and be refused for what it finds.
            (_, facts.backlog) = search_from_outside(app, components, SEARCH_ON_SUSPICION).await?;
        }

        let mut awaited = awaited_queues(&plan(before, &wanted, &facts));
        facts.released = left_earlier(&awaited, others).await;
        awaited.retain(|queue| !facts.released.contains(queue));
        for queue in awaited {
            if let Some(work) = others.look_into(&queue).await {
                for backlog in facts.backlog.iter_mut().filter(|backlog| backlog.queue == queue) {
                    backlog.work = work;
                }
            } else if !app.allows_leftovers
                && let Some(id) = queue_id(app.name, &queue)
                && others.let_go(&queue.name, &id, remembered.released.contains(&id)).await
            {
                facts.released.push(queue);
            }
        }
        Ok(plan(before, &wanted, &facts))
    })
}

/// The setup of `components`, and the work that they do not pass on.
async fn search_from_outside(
    app: &App<'_>,
    components: &Components,
    timeout: Duration,
) -> Result<(Setup, Vec<Backlog>), Unchecked> {
    let found = Box::pin(app.search(components, timeout)).await;
    if let Some(failure) = found.ordered_failure {
        return Err(failure);
    }
    // A pod cannot overtake that work, and its start searches again. A plan for a user must not pass for lack of an answer.
    if let Some(failure) = found.unordered_failure
        && !app.is_pod
    {
        return Err(failure);
    }
    Ok((found.setup, found.backlog))
}

/// Lets later pods start with the same resources as this one, which is about to start by `plan`.
///
/// # Errors
/// If that cannot be committed.
pub async fn accept(app: &App<'_>, plan: &Plan) -> Result<(), Unchecked> {
    let ledger = Ledger(app);
    if plan.has(&[Rule::ActorsMove, Rule::ActorsLoseStore]) {
        ledger.forget_actor_store().await?;
    }
    // Pods without hot reload never leave a queue, so they cannot release it themselves.
    let left = plan.steps.iter().filter(|step| step.rule == Rule::Released || app.allows_leftovers);
    let ids: Vec<_> = left.filter_map(|step| queue_id(app.name, &step.backlog()?.queue)).collect();
    ledger.release(&ids).await
}
