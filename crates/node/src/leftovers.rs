//! Work that earlier files have left behind: refuses a start that would overtake it, and lists it as a problem.

use crate::{Node, blocks::BLOCKS, resources::Loaded};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::Registry;
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_server::{
    Components, Host, Leftover, Waits,
    problems::{self, ListedProblem, Severity},
    registry::forward::ForwardedRequest,
    storage_name,
};
use std::{sync::Arc, time::Duration};
use tokio::sync::Notify;

/// How long stores are searched. Without a suspicion, one that is down or very large does not hold up a start.
const FIRST_SEARCH: Duration = Duration::from_secs(1);
const SEARCH_ON_SUSPICION: Duration = Duration::from_secs(15);
const SEARCH_LATER: Duration = Duration::from_secs(120);
/// The time that a block has beyond that, to return what it has found.
const MARGIN: Duration = Duration::from_millis(250);
/// How long runtimes with the earlier files have to pass their work on, as in a rolling deploy, and how often a start looks.
const DRAINED_WITHIN: Duration = Duration::from_secs(5);
const DRAIN_INTERVAL: Duration = Duration::from_millis(250);
/// How long another runtime has to show that it runs.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
/// The pause between two searches: while something is left or unknown, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_INTERVAL: Duration = Duration::from_secs(600);

#[derive(Default)]
struct Reloaded(Notify);

/// The leftovers, and whether all blocks have answered.
async fn search(
    host: &Arc<Host>,
    components: &Components,
    time: Duration,
) -> (Vec<Leftover>, bool) {
    let world = &*host.world;
    let mut searches = Vec::new();
    for block in BLOCKS.iter() {
        let search = block.leftovers(host, components, Deadline::after(world, time));
        searches.push(within(world, Deadline::after(world, time + MARGIN), search));
    }
    let results = join_all(searches).await;
    let is_complete = results.iter().all(|result| matches!(result, Ok(Ok(_))));
    (results.into_iter().flatten().flatten().flatten().collect(), is_complete)
}

/// Whether the component `name` is still in the files, but has been taken from this app. That must not wait for any work.
pub(crate) fn is_revoked(name: &str, components: &Components, loaded: &Loaded) -> bool {
    !components.registered.iter().any(|it| it.name == name)
        && loaded.component_names(false).any(|it| it == name)
}

/// Waits for the work that is due and that `components` would not pass on, and fails if it stays.
pub(crate) async fn refuse_start(
    node: &Node,
    host: &Arc<Host>,
    components: &Components,
    loaded: &Loaded,
) -> Result<(), Failure> {
    let world = &*host.world;
    let began = world.wall();
    let deadline = Deadline::after(world, DRAINED_WITHIN);
    let (suspects, _) = search(host, components, FIRST_SEARCH).await;
    if suspects.iter().all(|it| it.waits == Waits::Delayed) {
        return Ok(());
    }
    let is_alone = !runs_elsewhere(node, host).await;
    let is_in_the_way = |it: &Leftover| {
        let is_ordered =
            it.waits == Waits::Ongoing || matches!(it.waits, Waits::Since(since) if since <= began);
        // Another runtime may have a component more, as a canary does. That is no reason to keep this one out.
        is_ordered && (it.has_successor || is_alone) && !is_revoked(&it.name, components, loaded)
    };
    let mut obstacle = suspects.into_iter().find(is_in_the_way);
    loop {
        let (found, is_complete) = search(host, components, SEARCH_ON_SUSPICION).await;
        // What has been seen is gone only when a search says so.
        if is_complete {
            obstacle = None;
        }
        obstacle = found.into_iter().find(is_in_the_way).or(obstacle);
        let Some(leftover) = &obstacle else { return Ok(()) };
        if deadline.expired(world.mono()) {
            return Err(Failure::new("OUTR-0040", Exit::Failed, leftover.to_string())
                .why(format!(
                    "{} has acknowledged them, and no component of these files would pass them on",
                    host.app_id
                ))
                .help(&leftover.remedy)
                .help("or start with the earlier files until they are gone")
                .help("or start with --allow-leftovers, and let newer work overtake them"));
        }
        world.sleep(DRAIN_INTERVAL).await;
    }
}

/// Whether another runtime of the app answers. This one has had no heartbeats yet, and the registry also has crashed processes.
async fn runs_elsewhere(node: &Node, host: &Host) -> bool {
    let (Some(peers), Ok(Some(space))) = (node.engines.peers(), node.engines.durable()) else {
        return false;
    };
    let app = host.storage_name();
    let asking = async {
        let mut answers = FuturesUnordered::new();
        for process in Registry::new(space).processes().await.unwrap_or_default() {
            if process.apps.iter().any(|it| storage_name(&it.namespace, &it.id) == app) {
                let request = ForwardedRequest {
                    app: app.clone(),
                    method: "GET".to_owned(),
                    uri: "/v1.0/healthz".to_owned(),
                    ..ForwardedRequest::default()
                };
                answers.push(peers.forward(&process.instance.id, request));
            }
        }
        while let Some(answer) = answers.next().await {
            if answer.is_ok() {
                return true;
            }
        }
        false
    };
    within(&*host.world, Deadline::after(&*host.world, ANSWER_WITHIN), asking)
        .await
        .unwrap_or(false)
}

/// Makes [`keep_listed`] search again.
pub(crate) fn note_reload(host: &Host) {
    host.part().get_or_init(Reloaded::default).0.notify_one();
}

/// Keeps the leftovers of an app among its problems.
pub(crate) async fn keep_listed(host: Arc<Host>) {
    let world = &*host.world;
    let Reloaded(reloaded) = host.part().get_or_init(Reloaded::default);
    let mut listed = Vec::new();
    let mut logged = Vec::new();
    loop {
        let round = async {
            let (mut found, is_complete) =
                search(&host, &host.components.load_full(), SEARCH_LATER).await;
            let pause = if is_complete && found.is_empty() { IDLE_INTERVAL } else { BUSY_INTERVAL };
            found.retain(|it| !may_be_in_flight(it, world.wall()));
            for leftover in found.iter().filter(|it| !logged.contains(&it.to_string())) {
                tracing::warn!(app_id = &*host.app_id, "{leftover}: {}", leftover.remedy);
            }
            logged = found.iter().map(Leftover::to_string).collect();
            listed.clear();
            listed.extend(found.iter().map(|it| problems::report(&host, problem(&host, it))));
            world.sleep(pause).await;
        };
        // A search keeps its components alive, so it ends with a reload.
        tokio::select! {
            biased;
            () = reloaded.notified() => {}
            () = round => {}
        }
    }
}

fn may_be_in_flight(leftover: &Leftover, now: Wall) -> bool {
    matches!(leftover.waits, Waits::Since(since) if now.since(since) < DRAINED_WITHIN)
}

fn problem(host: &Host, leftover: &Leftover) -> ListedProblem {
    let listed = |severity| {
        ListedProblem::new(severity, "work-left-behind", &host.storage_name(), leftover.to_string())
            .cause("that component has been renamed, changed or removed")
            .next(&leftover.remedy)
    };
    match leftover.waits {
        Waits::Since(since) => listed(Severity::Error).since(since),
        Waits::Ongoing => listed(Severity::Error),
        Waits::Delayed | Waits::Perhaps => listed(Severity::Warning),
    }
}
