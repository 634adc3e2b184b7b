//! What a runtime does in the background for sagas and workflows: one task for each trigger and each reply topic.

use super::{
    actions::HostActions, announcer, renamed_triggers::Conflict, renames, schedules, topics,
};
use crate::{Sagas, tables::Names};
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::Space;
use outrigger_resources::saga::{SchedulePolicy, TopicName, Trigger};
use outrigger_server::{
    Host,
    calls::presence,
    problems::{ListedProblem, Severity, report},
};
use outrigger_work::until_done;
use outrigger_workflow::{Destination, Workflows};
use std::{
    collections::{BTreeMap, BTreeSet},
    sync::{Arc, Mutex, MutexGuard, PoisonError},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long a start or a reload waits for the store and the brokers, and a stop for the tasks.
const PATIENCE: Duration = Duration::from_secs(2);

/// What one task serves.
#[derive(Clone, Debug, PartialEq)]
pub(super) enum Duty {
    /// A trigger of the saga or workflow `name`. `suffix` is empty, or `--` and the trigger's own name.
    Trigger {
        name: String,
        suffix: String,
        trigger: Box<Trigger>,
        reads_history: bool,
        /// The default, unless it is a schedule.
        policy: SchedulePolicy,
    },
    Replies(TopicName),
}

/// What the `name` of a trigger adds to that of its saga.
pub(super) fn trigger_suffix(name: &str) -> String {
    if name.is_empty() { String::new() } else { format!("--{name}") }
}

/// The stages of a task.
#[derive(Clone, Default)]
pub(super) struct Stages {
    /// Cancelled once it misses nothing that happens from then on.
    pub(super) ready: CancellationToken,
    pub(super) stop: CancellationToken,
    ended: CancellationToken,
    /// When it was started, together with the other tasks of the same reload.
    pub(super) since: Wall,
}

/// The sagas of an app, and its tasks.
pub(crate) struct Duties {
    pub(crate) sagas: Sagas,
    /// The version of each saga that can be started. It changes at each reload.
    pub(super) versions: watch::Sender<BTreeMap<String, String>>,
    /// The stored names, as of the last reload that has reached the store.
    names: watch::Sender<Names>,
    running: Mutex<Vec<(Duty, Stages)>>,
    stopping: CancellationToken,
    announcer_ended: CancellationToken,
}

impl Duties {
    pub(crate) fn of(host: &Host) -> Option<&Self> {
        host.part().get()
    }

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
        let destinations = documents.iter().filter_map(|it| {
            let TopicName { pubsub, topic } = it.announce.clone()?;
            Some((it.head.name.clone(), Destination { pubsub, topic }))
        });
        workflows.set_destinations(&destinations.collect());
        // A trigger whose saga has gone would start a workflow in code.
        duties.retain(&duties.wanted(host));
        let sagas = documents.iter().filter_map(|it| Some((&*it.head.name, it.saga.as_ref()?)));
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
        // An app without documents does not wait for a store that may be away.
        let patience =
            if documents.is_empty() && space.can_be_away() { Duration::ZERO } else { PATIENCE };
        within(world, Deadline::after(world, patience), settled).await.unwrap_or_default();
    }

    fn begin(&self, host: &Arc<Host>) {
        let own = Arc::clone(host);
        let mut topics = self.sagas.reply_topics();
        self.sagas.spawn(async move {
            while let (Ok(()), Some(duties)) = (topics.changed().await, Self::of(&own)) {
                duties.reconcile(&own);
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

    fn running(&self) -> MutexGuard<'_, Vec<(Duty, Stages)>> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub(super) fn wanted(&self, host: &Host) -> Vec<Duty> {
        let documents = &host.components.load_full().workflows;
        let mut replies: BTreeSet<_> =
            documents.iter().flat_map(|it| &it.saga).flat_map(|it| it.reply_topics()).collect();
        replies.extend(self.sagas.reply_topics().borrow().iter().flatten().map(|it| TopicName {
            pubsub:
                renames::pubsub(host, &it.pubsub, &it.topic).unwrap_or_else(|_| it.pubsub.clone()),
            topic: it.topic.clone(),
        }));
        let mut duties: Vec<_> = replies.into_iter().map(Duty::Replies).collect();
        for document in documents {
            let policies = document.options().schedules;
            duties.extend(document.triggers.iter().enumerate().map(|(index, (own, trigger))| {
                let is_schedule = matches!(trigger, Trigger::Schedule { .. });
                Duty::Trigger {
                    name: document.head.name.clone(),
                    suffix: trigger_suffix(own),
                    trigger: trigger.clone().into(),
                    reads_history: document.reads_history(index),
                    policy: policies.get(own).copied().filter(|_| is_schedule).unwrap_or_default(),
                }
            }));
        }
        duties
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
                    .any(|it| it.head.name == *name && it.saga.is_some())
            };
            let is_early = matches!(&duty, Duty::Trigger { name, .. } if is_saga(name) && !self.versions.borrow().contains_key(name));
            if is_early || running.iter().any(|(known, _)| *known == duty) {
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

    /// The [first name](crate::first_names) of the saga or workflow `name`. It is known by the time that its triggers run.
    pub(super) fn first_name(host: &Host, name: &str) -> String {
        let Some(duties) = Self::of(host) else { return name.to_owned() };
        duties.names.borrow().first(name).to_owned()
    }

    /// Whether this process has subscribed to a reply topic, so that no reply there is missed.
    pub(super) fn has_read(&self, topic: &TopicName) -> bool {
        let is_read = |(duty, stages): &(Duty, Stages)| {
            matches!(duty, Duty::Replies(it) if it == topic) && stages.ready.is_cancelled()
        };
        self.running().iter().any(is_read)
    }

    /// Starts no more instances, and leaves the topics to other processes.
    pub(crate) async fn stop(&self, host: &Host) {
        self.stopping.cancel();
        let mut ended: Vec<_> =
            self.running().iter().map(|(_, stages)| stages.ended.clone()).collect();
        ended.push(self.announcer_ended.clone());
        let world = &*host.world;
        let ending = join_all(ended.iter().map(CancellationToken::cancelled));
        drop(within(world, Deadline::after(world, PATIENCE), ending).await);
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
        workflows.add_first_names(entries.map(|(name, it)| (name.clone(), it.first_name.clone())));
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
    drop(names.wait_for(|it| it.entries.contains_key(name)).await);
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
    let mut until_standby_is = async |wanted| drop(standby.wait_for(|it| *it == wanted).await);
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
