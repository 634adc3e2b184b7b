//! The background task of a running app: it stores the records of its components, lists the work that none of them passes on as
//! problems, and has the blocks pass on what they can.

use crate::{
    ledger::Ledger,
    planner::{Facts, Step, plan},
    review::SETTLING_TIME,
    rules::Rule,
    setup::Setup,
    survey::{App, Unchecked},
};
use futures_util::future::{join, join_all};
use outrigger_kernel::{AppName, Wall};
use outrigger_keyspace::Space;
use outrigger_server::{
    Host,
    problems::{self, ListedProblem, Severity},
    queues::{Backlog, Work},
};
use std::{convert::Infallible, sync::Arc, time::Duration};
use tokio::sync::Notify;

const SEARCH_TIMEOUT: Duration = Duration::from_secs(120);
/// The pause between two searches: while something is left or unknown, and otherwise.
const BUSY_INTERVAL: Duration = Duration::from_secs(10);
const IDLE_INTERVAL: Duration = Duration::from_secs(600);
/// How often the records are written again, so that they do not expire.
const RECORD_INTERVAL: Duration = Duration::from_secs(24 * 60 * 60);

#[derive(Default)]
struct Reloaded(Notify);

/// Tells [`watch`] that the components of `host` have changed.
pub fn note_reload(host: &Host) {
    host.part().get_or_init(Reloaded::default).0.notify_one();
}

/// Runs until it is dropped. `space` is the runtime's own store, and no records are written unless that `is_durable`.
pub async fn watch(host: Arc<Host>, space: Option<Space>, is_durable: bool) {
    let app = App {
        blocks: host.blocks,
        world: &*host.world,
        name: AppName::new(&host.namespace, &host.app_id),
        space,
        host: Some(&host),
        // These matter only for a change.
        is_pod: false,
        allows_leftovers: false,
        is_strict: false,
    };

    let Reloaded(reloaded) = host.part().get_or_init(Reloaded::default);
    let mut listed = Listed::default();
    loop {
        let recording = async {
            if is_durable {
                keep_recorded(&app, &host).await;
            }
        };
        let working = Box::pin(join(recording, listed.keep_current(&app, &host)));
        // A search keeps its components alive, so it ends with a reload.
        tokio::select! {
            biased;
            () = reloaded.notified() => {}
            _ = working => {}
        }
    }
}

async fn keep_recorded(app: &App<'_>, host: &Host) -> Infallible {
    loop {
        // A missing record hides no work, and an outage of the store is reported elsewhere.
        let is_written = record(app, host).await.is_ok();
        app.world.sleep(if is_written { RECORD_INTERVAL } else { BUSY_INTERVAL }).await;
    }
}

async fn record(app: &App<'_>, host: &Host) -> Result<(), Unchecked> {
    let components = host.components.load_full();
    let mut queues = app.open_queues(&components);
    app.resolve_names(&mut queues).await?;
    Ledger(app).write(&Setup::of(&components).with_queues(&queues)).await
}

/// The leftovers that the last search has found.
#[derive(Default)]
struct Listed {
    problems: Vec<problems::Reported>,
    logged: Vec<String>,
}

impl Listed {
    async fn keep_current(&mut self, app: &App<'_>, host: &Arc<Host>) -> Infallible {
        loop {
            let found = app.search(&host.components.load_full(), SEARCH_TIMEOUT).await;
            if matches!(found.ordered_failure, Some(Unchecked::Timeout)) {
                // What is listed stays so until the store is back.
                app.world.sleep(BUSY_INTERVAL).await;
                continue;
            }

            let is_complete = found.is_complete();
            let facts = Facts { backlog: found.backlog, ..Facts::default() };
            let steps = plan(&Setup::default(), &found.setup, &facts).steps;
            let mut left = Vec::new();
            for step in &steps {
                left.extend(step.backlog().map(|backlog| (step, backlog)));
            }

            let is_idle = is_complete && left.is_empty();
            left.retain(|(_, backlog)| !may_be_in_flight(backlog.work, app.world.wall()));
            self.replace(host, &left);

            let mut attempts =
                vec![app.world.sleep(if is_idle { IDLE_INTERVAL } else { BUSY_INTERVAL })];
            for (step, backlog) in &left {
                if due_since(step, backlog).is_some() {
                    attempts.extend(
                        app.blocks.queues().map(|block| block.pass_on(host, &backlog.queue)),
                    );
                }
            }
            join_all(attempts).await;
        }
    }

    fn replace(&mut self, host: &Host, left: &[(&Step, &Backlog)]) {
        let logged = std::mem::take(&mut self.logged);
        self.problems.clear();
        for (step, backlog) in left {
            let text = step.to_string();
            if !logged.contains(&text) {
                tracing::warn!(app_id = &*host.app_id, "{text}: {}", backlog.remedy);
            }
            self.problems.push(problems::report(host, problem(host, step, backlog)));
            self.logged.push(text);
        }
    }
}

fn may_be_in_flight(work: Work, now: Wall) -> bool {
    work == Work::Attended
        || matches!(work, Work::Due(since) if since <= now && now.since(since) < SETTLING_TIME)
}

/// Since when newer work can overtake `backlog`.
fn due_since(step: &Step, backlog: &Backlog) -> Option<Wall> {
    match backlog.work {
        Work::Due(since) if step.rule != Rule::BrokerMissing => Some(since),
        _ => None,
    }
}

fn problem(host: &Host, step: &Step, backlog: &Backlog) -> ListedProblem {
    let listed = |severity| {
        ListedProblem::new(severity, "work-left-behind", &host.storage_name(), step.to_string())
            .cause("this runtime has no such component, as after a rename; one with other files may still have it")
            .next(&backlog.remedy)
    };
    match due_since(step, backlog) {
        Some(Wall(0)) => listed(Severity::Error),
        Some(since) if since <= host.world.wall() => listed(Severity::Error).since(since),
        _ => listed(Severity::Warning),
    }
}
