//! Work that earlier files have left behind: refuses a start that would overtake it, and lists it as a problem.

pub(crate) mod renamed_sagas;

use crate::{Node, blocks::BLOCKS, logging::NOTICE, resources::Loaded};
use futures_util::{StreamExt, future::join_all, stream::FuturesUnordered};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::{Registry, RegistryError};
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_membership::peers::PeerProcesses;
use outrigger_resources::Body;
use outrigger_server::{
    Adopts, Components, Host, Leftover, Waits,
    problems::{self, ListedProblem, Severity},
    registry::forward::{ForwardError, ForwardedRequest},
    storage_name,
};
use std::{future::ready, io::ErrorKind, sync::Arc, time::Duration};
use tokio::sync::Notify;

/// The code of a refusal to leave work behind.
pub(crate) const LEFT_BEHIND: &str = "OUTR-0040";
/// How long stores are searched. Without a suspicion, one that is down or very large does not hold up a start.
const FIRST_SEARCH: Duration = Duration::from_secs(1);
const SEARCH_ON_SUSPICION: Duration = Duration::from_secs(15);
const SEARCH_LATER: Duration = Duration::from_secs(120);
/// The time that a block has beyond that, to return what it has found.
const MARGIN: Duration = Duration::from_millis(250);
/// How long runtimes with the earlier files have to pass their work on.
const DRAINED_WITHIN: Duration = Duration::from_secs(5);
/// How long another runtime has to show that it runs.
const ANSWER_WITHIN: Duration = Duration::from_secs(2);
const ASKING_PAUSE: Duration = Duration::from_millis(500);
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
    for block in BLOCKS.queues() {
        let search = block.leftovers(host, components, Deadline::after(world, time));
        searches.push(within(world, Deadline::after(world, time + MARGIN), search));
    }
    let results = join_all(searches).await;
    let is_complete = results.iter().all(|result| matches!(result, Ok(Ok(_))));
    (results.into_iter().flatten().flatten().flatten().collect(), is_complete)
}

/// Whether the component that has or adopts `name` is still in the files, but has been taken from this app. That must not wait for
/// any work.
pub(crate) fn is_revoked(name: &str, components: &Components, loaded: &Loaded) -> bool {
    loaded.written().any(|resource| {
        let Body::Component(it) = &resource.body else { return false };
        Adopts::answers_to(it, name)
            && !components.registered.iter().any(|built| built.name == it.head.name)
    })
}

/// Fails if work waits that neither `components` nor any other runtime would pass on.
///
/// Beside other runtimes of the app, a rename cannot be told from a canary that has one more component. To keep this runtime out
/// would then turn the outage of a broker into that of the app.
pub(crate) async fn refuse_start(
    node: &Node,
    host: &Arc<Host>,
    components: &Components,
    loaded: &Loaded,
) -> Result<(), Failure> {
    renamed_sagas::refuse_start(node, host, components).await?;
    let world = &*host.world;
    let is_suspect =
        |it: &Leftover| it.waits != Waits::Patiently && !is_revoked(&it.name, components, loaded);
    let is_due = |it: &Leftover| matches!(it.waits, Waits::Since(_)) && is_suspect(it);
    let (first, _) = search(host, components, FIRST_SEARCH).await;
    if !first.iter().any(is_suspect) || runs_elsewhere(node, &host.storage_name()).await {
        return Ok(());
    }
    let began = world.wall();
    if first.iter().any(|it| is_suspect(it) && it.waits != Waits::Perhaps) {
        // A runtime that is stopping may finish it, and the lease of one that has crashed ends.
        world.sleep(DRAINED_WITHIN).await;
    }
    let (mut found, is_complete) = search(host, components, SEARCH_ON_SUSPICION).await;
    // What has been seen is gone only when a search says so.
    let is_unknown = |seen: &Leftover| {
        !is_complete || found.iter().any(|it| it.name == seen.name && it.waits == Waits::Perhaps)
    };
    let unknown = Vec::from_iter(first.iter().filter(|seen| is_unknown(seen)).cloned());
    // If the oldest work is newer than this wait, somebody has passed the earlier work on.
    let has_advanced = |it: &Leftover| {
        matches!(it.waits, Waits::Since(since) if since > began) && !first.contains(it)
    };
    found.retain(|it| !has_advanced(it));
    let Some(leftover) = found.into_iter().chain(unknown).find(is_due) else { return Ok(()) };
    Err(Failure::new(LEFT_BEHIND, Exit::Failed, leftover.to_string())
        .why(format!(
            "{} has acknowledged them, and no component of these files would pass them on",
            host.app_id
        ))
        .help(&leftover.remedy)
        .help("or start with the earlier files until they are gone")
        .help("or start with --allow-leftovers: they then stay unhandled, and newer work overtakes them"))
}

/// Whether another runtime of the app with the storage name `app` answers.
/// This one has had no heartbeats yet, and the registry also has crashed processes.
async fn runs_elsewhere(node: &Node, app: &str) -> bool {
    let is_app = |name: &str| name == app;
    let asking = any_runs_elsewhere(node, &is_app, ANSWER_WITHIN);
    // This limit includes the reading of the registry.
    let answer = within(&*node.world, Deadline::after(&*node.world, ANSWER_WITHIN), asking).await;
    matches!(answer, Ok(Ok(true)))
}

/// The same for all apps whose storage name `counts`. Their runtimes have `patience` to answer, once the registry is read.
pub(crate) async fn any_runs_elsewhere(
    node: &Node,
    counts: &(dyn Fn(&str) -> bool + Sync),
    patience: Duration,
) -> Result<bool, RegistryError> {
    let (Some(peers), Ok(Some(space))) = (node.engines.peers(), node.engines.durable()) else {
        return Ok(false);
    };
    let answers = FuturesUnordered::new();
    for process in Registry::new(space).processes().await? {
        let mut apps = process.apps.iter().map(|it| storage_name(&it.namespace, &it.id));
        if let Some(app) = apps.find(|it| counts(it)) {
            answers.push(responds(node, peers, process.instance.id.clone(), app, patience));
        }
    }
    Ok(answers.any(ready).await)
}

/// Whether `process` responds within `patience`. Silence is logged, since it does not prove that the process has ended.
async fn responds(
    node: &Node,
    peers: &PeerProcesses,
    process: String,
    app: String,
    patience: Duration,
) -> bool {
    let deadline = Deadline::after(&*node.world, patience);
    let asking = is_running(node, peers, process, app.clone());
    within(&*node.world, deadline, asking).await.unwrap_or_else(|_| {
        tracing::warn!(target: NOTICE, "a runtime of {app} is registered, but has not responded for {patience:?} and counts as stopped; if it is only paused or cut off, stop it now");
        false
    })
}

/// Asks `process` until it answers, or is gone for certain.
async fn is_running(node: &Node, peers: &PeerProcesses, process: String, app: String) -> bool {
    let request = ForwardedRequest {
        app,
        method: "GET".to_owned(),
        uri: "/v1.0/healthz".to_owned(),
        ..ForwardedRequest::default()
    };
    loop {
        match peers.forward(&process, request.clone()).await {
            Ok(_) => return true,
            // A release before 0.3 has refused the request.
            Err(ForwardError::NotSent(error)) if error.kind() == ErrorKind::Unsupported => {
                return true;
            }
            Err(_) if peers.is_gone(&process).await => return false,
            Err(_) => node.world.sleep(ASKING_PAUSE).await,
        }
    }
}

/// Makes [`keep_listed`] search again.
pub(crate) fn note_reload(host: &Host) {
    host.part().get_or_init(Reloaded::default).0.notify_one();
}

/// Keeps the leftovers of an app among its problems, and has the blocks pass them on.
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
            let mut attempts = vec![world.sleep(pause)];
            for leftover in found.iter().filter(|it| matches!(it.waits, Waits::Since(_))) {
                attempts.extend(BLOCKS.queues().map(|block| block.pass_on(&host, leftover)));
            }
            join_all(attempts).await;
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
    leftover.waits == Waits::Elsewhere
        || matches!(leftover.waits, Waits::Since(since) if since <= now && now.since(since) < DRAINED_WITHIN)
}

fn problem(host: &Host, leftover: &Leftover) -> ListedProblem {
    let listed = |severity| {
        ListedProblem::new(severity, "work-left-behind", &host.storage_name(), leftover.to_string())
            .cause("this runtime has no such component, as after a rename; one with other files may still have it")
            .next(&leftover.remedy)
    };
    match leftover.waits {
        Waits::Since(Wall(0)) => listed(Severity::Error),
        Waits::Since(due) if due > host.world.wall() => listed(Severity::Warning),
        Waits::Since(since) => listed(Severity::Error).since(since),
        Waits::Elsewhere | Waits::Patiently | Waits::Perhaps => listed(Severity::Warning),
    }
}
