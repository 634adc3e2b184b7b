//! What a reload makes sure of before it gives up components: that their successors work, and that no acknowledged work stays behind.

use crate::{blocks::BLOCKS, components::Fingerprint, leftovers::is_revoked, resources::Loaded};
use futures_util::future::{join_all, try_join_all};
use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{Deadline, Wall, World, within};
use outrigger_resources::Component;
use outrigger_server::{Components, Host, Probe, Queue};
use std::{sync::Arc, time::Duration};

/// The code of a refusal that may end without a change of the files.
pub(crate) const POSTPONED: &str = "OUTR-0039";
/// How long a system has to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// How long a reload waits for a queue to run empty, and how often it looks.
const DRAINED_WITHIN: Duration = Duration::from_secs(3);
const DRAIN_INTERVAL: Duration = Duration::from_millis(100);
/// How long requests may still add to a queue after the reload, and how often it is looked at from then on.
const LINGER_INTERVAL: Duration = Duration::from_secs(5);
/// After so many looks in a row without an answer, a former store is taken to be gone.
const UNANSWERED_MAX: u32 = 720;
const HOLDS_UP_OTHERS: &str =
    "until then no other change of the files applies: undo this one if another is urgent";

/// Checks that `new`, which is built from `loaded`, can replace `old`. Returns the queues to [keep](keep_until_empty) after that.
pub(super) async fn prepare(
    host: &Host,
    old: &Components,
    new: &Components,
    loaded: &Loaded,
) -> Result<Vec<Box<dyn Queue>>, Failure> {
    let world = &*host.world;
    let after = loaded.components(&host.app_id, &host.namespace);
    let changed = after.iter().filter(|it| {
        let [before, after] = [old, new].map(|all| all.of::<Fingerprint>().get(&it.head.name));
        // A part of another component has none, and is tried in any case.
        after.is_none() || before != after
    });
    let trials = Vec::from_iter(changed.map(|it| try_out(world, it, old, new)));
    try_join_all(trials).await?;

    let queues = Vec::from_iter(BLOCKS.queues().flat_map(|block| block.abandoned_queues(old, new)));
    let awaited = queues
        .iter()
        .filter(|queue| queue.is_ordered() && !is_revoked(queue.component(), new, loaded));
    let drains = Vec::from_iter(awaited.map(|queue| drain(world, &**queue)));
    try_join_all(drains).await?;
    Ok(queues)
}

/// Refuses `component` if its system does not answer, and the one that it replaces works.
async fn try_out(
    world: &dyn World,
    component: &Component,
    old: &Components,
    new: &Components,
) -> Result<(), Failure> {
    let name = &component.head.name;
    if !old.registered.iter().any(|it| it.name == *name) {
        return Ok(());
    }
    match ping(world, new.probes.get(name)).await {
        Err(why) if ping(world, old.probes.get(name)).await.is_ok() => {
            let what = format!("the component {name} works, and would not with its new settings");
            Err(Failure::new(POSTPONED, Exit::Failed, what)
                .at(&component.origin)
                .why(why)
                .help("correct them; if they are right, they apply as soon as that system answers")
                .help(HOLDS_UP_OTHERS))
        }
        _ => Ok(()),
    }
}

/// A component without a probe needs no other system.
pub(crate) async fn ping(world: &dyn World, probe: Option<&Probe>) -> Result<(), String> {
    let Some(probe) = probe else { return Ok(()) };
    let answer = within(world, Deadline::after(world, ANSWER_WITHIN), probe.ping()).await;
    answer.unwrap_or_else(|_| Err("it has not answered in time".to_owned()))
}

/// Waits until the work that is in `queue` now has left it. A store that does not answer may be the reason for the reload, and does not
/// hold it up.
pub(crate) async fn drain(world: &dyn World, queue: &dyn Queue) -> Result<(), Failure> {
    let began = world.wall();
    let deadline = Deadline::after(world, DRAINED_WITHIN);
    while has_work(world, queue, began).await == Some(true) {
        if deadline.expired(world.mono()) {
            let what = format!(
                "{} wait in {}, and the change would leave them behind",
                queue.content(),
                queue.component()
            );
            return Err(Failure::new(POSTPONED, Exit::Failed, what)
                .help(queue.remedy())
                .help("the change applies as soon as none waits")
                .help(HOLDS_UP_OTHERS));
        }
        world.sleep(DRAIN_INTERVAL).await;
    }
    Ok(())
}

async fn has_work(world: &dyn World, queue: &dyn Queue, from: Wall) -> Option<bool> {
    within(world, Deadline::after(world, ANSWER_WITHIN), queue.has_work_from(from))
        .await
        .ok()
        .flatten()
}

/// Keeps `queues` going for the work that has entered them during the reload.
pub(super) fn keep_until_empty(host: &Arc<Host>, queues: Vec<Box<dyn Queue>>) {
    let last_entry = host.world.wall().plus(LINGER_INTERVAL);
    let keep = |queue: Box<dyn Queue>| {
        let world = Arc::clone(&host.world);
        let host = Arc::downgrade(host);
        async move {
            if !queue.is_ordered() && has_work(&*world, &*queue, last_entry).await == Some(true) {
                tracing::warn!(
                    component = queue.component(),
                    "{} are passed on with this component's former settings, but not after a restart: {}",
                    queue.content(),
                    queue.remedy()
                );
            }
            let mut unanswered = 0;
            while unanswered < UNANSWERED_MAX && host.strong_count() > 0 {
                world.sleep(LINGER_INTERVAL).await;
                unanswered = match has_work(&*world, &*queue, last_entry).await {
                    Some(false) => return,
                    Some(true) => 0,
                    None => unanswered + 1,
                };
            }
            tracing::warn!(
                component = queue.component(),
                "{} may be left where this component was before the reload",
                queue.content()
            );
        }
    };
    let all = join_all(queues.into_iter().map(keep));
    drop(host.world.spawn("former components", Box::pin(async { drop(all.await) })));
}
