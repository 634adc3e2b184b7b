//! Puts the documents in force: defines their sagas, and starts and stops the task of each [`Duty`].

use super::{
    actions::HostActions,
    announcer,
    duties::{Duties, Duty, Stages, WAIT_TIMEOUT},
    renamed_triggers::Conflict,
    schedules, topics,
};
use crate::{engine::Sagas, tables::Names};
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::Space;
use outrigger_resources::saga::{TopicName, Trigger};
use outrigger_server::{
    Host,
    calls::presence,
    problems::{ListedProblem, Severity, report},
};
use outrigger_work::until_done;
use outrigger_workflow::{Destination, Workflows};
use parking_lot::Mutex;
use std::{sync::Arc, time::Duration};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

impl Duties {
    /// Puts the documents of the host's components in force.
    pub(crate) async fn reload(host: &Arc<Host>, space: &Space) {
        let Some(workflows) = Workflows::of(host) else { return };
        let is_first = Self::of(host).is_none();
        let duties = host.part().get_or_init(|| Self {
            sagas: Sagas::new(space, workflows, Box::new(HostActions(Arc::downgrade(host)))),
            versions: watch::Sender::default(),
            names: watch::Sender::default(),
            running: Mutex::default(),
            stopping: CancellationToken::new(),
            announcer_ended: CancellationToken::new(),
        });

        let documents = &host.components.load_full().workflows;
        let destinations = documents.iter().filter_map(|document| {
            let TopicName { pubsub, topic } = document.announce.clone()?;
            Some((document.head.name.clone(), Destination { pubsub, topic }))
        });
        workflows.set_destinations(&destinations.collect());

        // A trigger whose saga has gone would start a workflow in code.
        duties.retain(&duties.wanted(host));
        let sagas = documents
            .iter()
            .filter_map(|document| Some((&*document.head.name, document.saga.as_ref()?)));
        let recording = Box::pin(record_names(Arc::clone(host), space.clone()));
        duties.versions.send_replace(duties.sagas.define_after(recording, sagas));
        let ready = duties.reconcile(host);
        if is_first {
            duties.begin(host);
        }

        let world = &*host.world;
        let mut topics = duties.sagas.reply_topics();
        let settled = async {
            drop(topics.wait_for(Option::is_some).await);
            join_all(ready.iter().map(CancellationToken::cancelled)).await;
        };

        // An app without documents does not wait for a store that may be unreachable.
        let timeout = if documents.is_empty() && space.can_be_unavailable() {
            Duration::ZERO
        } else {
            WAIT_TIMEOUT
        };
        within(world, Deadline::after(world, timeout), settled).await.unwrap_or_default();
    }

    fn begin(&self, host: &Arc<Host>) {
        let task_host = Arc::clone(host);
        let mut topics = self.sagas.reply_topics();
        self.sagas.spawn(async move {
            while let (Ok(()), Some(duties)) = (topics.changed().await, Self::of(&task_host)) {
                duties.reconcile(&task_host);
            }
        });
        self.sagas.spawn(schedules::sweep(Arc::clone(host), self.sagas.space().clone()));

        let announcing =
            announcer::run(Arc::clone(host), self.sagas.space().clone(), self.stopping.clone());
        let ended = self.announcer_ended.clone().drop_guard();
        self.sagas.spawn(async move {
            announcing.await;
            drop(ended);
        });
    }

    fn retain(&self, wanted: &[Duty]) {
        let mut running = self.running();
        running
            .extract_if(.., |(duty, _)| !wanted.contains(duty))
            .for_each(|(_, stages)| stages.stop.cancel());
    }

    /// Starts the tasks that are missing. Returns the tokens that tell when those are ready.
    fn reconcile(&self, host: &Arc<Host>) -> Vec<CancellationToken> {
        let mut running = self.running();
        let mut ready = Vec::new();
        let since = host.world.wall();
        for duty in self.wanted(host) {
            // While a reload is under way, the saga of a new trigger may not be defined yet.
            let is_saga = |name: &String| {
                host.components
                    .load()
                    .workflows
                    .iter()
                    .any(|document| document.head.name == *name && document.saga.is_some())
            };
            let is_early = matches!(&duty, Duty::Trigger { name, .. } if is_saga(name) && !self.versions.borrow().contains_key(name));
            if is_early || running.iter().any(|(other, _)| *other == duty) {
                continue;
            }

            let stages = Stages { stop: self.stopping.child_token(), since, ..Stages::default() };
            running.push((duty.clone(), stages.clone()));
            ready.push(stages.ready.clone());

            let host = Arc::clone(host);
            let space = self.sagas.space().clone();
            self.sagas.spawn(async move {
                stages.stop.run_until_cancelled(space.while_held()).await;
                match &duty {
                    _ if stages.stop.is_cancelled() => {}
                    Duty::Trigger { .. } => {
                        run_unless_on_standby(&host, &space, &duty, &stages).await
                    }
                    // A reply goes to its instance, whichever version runs that.
                    Duty::Replies(_) => topics::run(&host, &duty, &stages).await,
                }
                stages.ended.cancel();
            });
        }
        ready
    }
}

async fn record_names(host: Arc<Host>, space: Space) {
    // Each attempt takes the current documents, so that the reloads during an outage cannot be recorded in the wrong order.
    let record = || async {
        let components = host.components.load_full();
        Names::record(&space, &host.storage_name(), &components.workflows).await
    };
    let recorded = until_done(&*host.world, "sagas", record).await;
    for (name, entry) in &recorded.entries {
        if entry.removed_at_ms.is_none() && entry.first_name != *name {
            tracing::info!(
                app_id = &*host.app_id,
                "{name} continues the triggers of {}",
                entry.first_name
            );
        }
    }

    if let Some(workflows) = Workflows::of(&host) {
        let entries = recorded.entries.iter();
        workflows
            .add_first_names(entries.map(|(name, entry)| (name.clone(), entry.first_name.clone())));
    }
    if let Some(duties) = Duties::of(&host) {
        duties.names.send_modify(|names| names.entries.extend(recorded.entries));
    }
}

/// Waits until the first name of `name` is known, and no other document has its triggers. A start or a reload with such a document
/// is refused, but only if the store responds in time.
async fn until_named(host: &Arc<Host>, name: &str) {
    let Some(duties) = Duties::of(host) else { return };
    let mut names = duties.names.subscribe();
    drop(names.wait_for(|names| names.entries.contains_key(name)).await);
    loop {
        let components = host.components.load_full();
        let rival = names.borrow_and_update().rival(name, &components.workflows);
        let Some(rival) = rival else { return };
        let what = format!("the triggers of {name} do not run beside {rival}");
        let cause = Conflict::Shared(name.to_owned(), rival.to_owned()).to_string();
        tracing::warn!(app_id = &*host.app_id, "{what}: {cause}");
        let listed =
            ListedProblem::new(Severity::Error, "trigger-not-served", &host.storage_name(), what);
        let _problem = report(host, listed.since(host.world.wall()).cause(cause));
        // The sender lives as long as the host.
        names.changed().await.unwrap_or_default();
    }
}

/// Serves a trigger, except while a rollout holds this version back. It does not even subscribe then: a new group would collect
/// the events that the other version's trigger handles meanwhile.
async fn run_unless_on_standby(host: &Arc<Host>, space: &Space, duty: &Duty, stages: &Stages) {
    let mut standby = presence::standby(host).await;
    let mut until_standby_is =
        async |wanted| drop(standby.wait_for(|is_standby| *is_standby == wanted).await);
    while !stages.stop.is_cancelled() {
        if *host.standby.borrow() {
            stages.ready.cancel();
            stages.stop.run_until_cancelled(until_standby_is(false)).await;
            continue;
        }
        let turn = Stages { stop: stages.stop.child_token(), ..stages.clone() };
        let ending = async {
            turn.stop.run_until_cancelled(until_standby_is(true)).await;
            turn.stop.cancel();
        };
        tokio::join!(ending, Box::pin(run_trigger(host, space, duty, &turn)));
    }
}

async fn run_trigger(host: &Arc<Host>, space: &Space, duty: &Duty, stages: &Stages) {
    if let Duty::Trigger { name, .. } = duty
        && stages.stop.run_until_cancelled(until_named(host, name)).await.is_none()
    {
        return;
    }
    match duty {
        Duty::Trigger { name, suffix, trigger, policy, .. }
            if matches!(**trigger, Trigger::Schedule { .. }) =>
        {
            let running =
                schedules::run((host, space), (name, suffix), (trigger, *policy), &stages.ready);
            stages.stop.run_until_cancelled(Box::pin(running)).await;
        }
        _ => topics::run(host, duty, stages).await,
    }
}
