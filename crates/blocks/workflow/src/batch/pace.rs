//! How fast a batch goes.
//!
//! No fixed rate is both fast on a large machine and harmless on a small one. So a batch waits until the workers have dealt with a page,
//! and then rests twice as long as the page has taken. Other work has the store and the workers to itself for two thirds of the time,
//! and no more than one page is ever queued ahead of it.
//!
//! The instances are watched in the store, since their queues may be in any process.

use super::tables::Plan;
use crate::{
    descendants::visit_descendants,
    hub::Action,
    record::Instance,
    tables::{INSTANCES, Keys},
    workflows::Workflows,
};
use outrigger_kernel::Mono;
use outrigger_keyspace::{Level, Space, StoreFault};
use std::{future::ready, time::Duration};

/// The most instances in a page, and the most event data that one page sends.
const PAGE_MAX: usize = 100;
const PAGE_DATA_BYTES_MAX: usize = 1 << 20;
/// With a fixed rate, a page has the instances of this many seconds.
const PAGE_SECONDS: f64 = 0.1;
/// How much longer the rest is than the page before it, for each running batch of the app.
const REST_FACTOR: u32 = 2;
const REST_MAX: Duration = Duration::from_secs(10);
/// How long a page waits for activities that are running. One that takes longer is taken to wait for another system.
const RUNNING_WAIT_MAX: Duration = Duration::from_secs(1);
/// How long it waits for instances that are queued. A batch thus ends even if they never get a worker.
const QUEUED_WAIT_MAX: Duration = Duration::from_secs(30);
const POLL_MIN: Duration = Duration::from_millis(4);
const POLL_MAX: Duration = Duration::from_millis(250);
/// The most child workflows that are watched together with a page.
const CHILDREN_MAX: usize = 1_000;

/// What an instance asks of the workers.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Demand {
    None,
    Running,
    Queued,
}

impl Demand {
    /// For an instance that is marked as needing an owner.
    fn of(instance: &Instance) -> Self {
        let is_scheduled = instance.is_new && !instance.needs_worker();
        // One that waits for a limit on its key is paced by that limit.
        let is_held = instance.is_suspended || instance.is_stalled || instance.is_queued();
        if instance.has_ended() || is_held || is_scheduled {
            return Self::None;
        }
        let claimed: usize = instance.claims.iter().map(|claim| claim.activities.len()).sum();
        let has_unclaimed = claimed + instance.remote_activities.len() < instance.activities.len();

        // After a retry, the turn may have to wait for the retried activities.
        let awaits_turn = instance.needs_turn && instance.gaps().is_empty();
        // Without activities, the mark stands for a message that no turn has taken yet.
        if awaits_turn || has_unclaimed || instance.activities.is_empty() {
            Self::Queued
        } else {
            Self::Running
        }
    }
}

/// How many instances a page of this batch has at most.
pub(super) fn page_size(plan: &Plan) -> usize {
    let by_rate = plan.rate.map_or(PAGE_MAX, |rate| (rate * PAGE_SECONDS).ceil() as usize);
    let by_data = PAGE_DATA_BYTES_MAX / plan.data.as_ref().map_or(0, String::len).max(1);
    by_rate.min(by_data).clamp(1, PAGE_MAX)
}

/// Waits until the next page may begin. The last one `began` at that time, and had the instances `page`.
pub(super) async fn after_page(
    workflows: &Workflows,
    plan: &Plan,
    began: Mono,
    page: Vec<Keys>,
    running_batches: u32,
) -> Result<(), StoreFault> {
    let world = workflows.hub().world();
    let size = page.len();
    let running_wait = if plan.rate.is_some() { Duration::ZERO } else { RUNNING_WAIT_MAX };
    until_absorbed(workflows, page, running_wait).await?;
    let took = world.mono().since(began);
    let rest = match plan.rate {
        Some(rate) if size > 0 => Duration::from_secs_f64(size as f64 / rate).saturating_sub(took),
        _ => (took * REST_FACTOR * running_batches).min(REST_MAX),
    };
    world.sleep(rest).await;
    Ok(())
}

/// Waits until none of the instances and their children is queued, and for up to `running_wait` until none is running.
async fn until_absorbed(
    workflows: &Workflows,
    page: Vec<Keys>,
    running_wait: Duration,
) -> Result<(), StoreFault> {
    let space = &workflows.hub().space;
    let began = space.world().mono();
    let watched = with_children(workflows, page).await?;
    let mut pause = POLL_MIN;
    loop {
        let wait_max = match highest_demand(space, &watched).await? {
            Demand::None => return Ok(()),
            Demand::Running => running_wait,
            Demand::Queued => QUEUED_WAIT_MAX,
        };
        if space.world().mono().since(began) >= wait_max {
            return Ok(());
        }
        space.world().sleep(pause).await;
        pause = (pause + pause / 4).min(POLL_MAX);
    }
}

/// Adds the unfinished descendants: they do the work when a parent is retried or resumed.
async fn with_children(
    workflows: &Workflows,
    mut page: Vec<Keys>,
) -> Result<Vec<Keys>, StoreFault> {
    let snapshot = workflows.hub().space.snapshot(Level::Linearizable).await?;
    let records =
        snapshot.get_many(&Vec::from_iter(page.iter().map(|keys| keys.record.clone()))).await?;
    drop(snapshot);

    let mut children = Vec::new();
    for (keys, record) in page.iter().zip(records) {
        let Some(record) = record else { continue };
        let parent = INSTANCES.decode(record.bytes)?;
        if parent.has_ended() || parent.children.is_empty() || children.len() >= CHILDREN_MAX {
            continue;
        }

        let unfinished = |keys, child: Instance| ready(Ok((!child.has_ended()).then_some(keys)));
        let engine = workflows.stored_as(&keys.engine);
        let visiting =
            visit_descendants(engine.hub(), (&keys.instance, &parent), Action::Get, unfinished);
        // Those of an app that does not show them are not waited for.
        if let Ok(descendants) = visiting.await {
            children.extend(descendants.into_iter().flatten());
        }
    }

    children.truncate(CHILDREN_MAX);
    page.append(&mut children);
    Ok(page)
}

async fn highest_demand(space: &Space, instances: &[Keys]) -> Result<Demand, StoreFault> {
    let snapshot = space.snapshot(Level::Linearizable).await?;
    let marks = snapshot.get_many(&Vec::from_iter(instances.iter().map(Keys::mark))).await?;
    let marked = instances.iter().zip(marks).filter(|(_, mark)| mark.is_some());
    let records = Vec::from_iter(marked.map(|(keys, _)| keys.record.clone()));
    let mut highest = Demand::None;
    for record in snapshot.get_many(&records).await?.into_iter().flatten() {
        highest = highest.max(Demand::of(&INSTANCES.decode(record.bytes)?));
    }
    Ok(highest)
}
