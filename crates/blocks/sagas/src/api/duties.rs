//! What a runtime does in the background for sagas and workflows: one duty for each trigger and each reply topic.
//!
//! This is the state that the tasks share. `reload.rs` starts them.

use super::renames;
use crate::{engine::Sagas, tables::Names};
use futures_util::future::join_all;
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::Space;
use outrigger_resources::saga::{SchedulePolicy, TopicName, Trigger};
use outrigger_server::Host;
use parking_lot::{Mutex, MutexGuard};
use std::{
    collections::{BTreeMap, BTreeSet},
    time::Duration,
};
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

/// How long a start or a reload waits for the store and the brokers, and a stop for the tasks.
pub(super) const WAIT_TIMEOUT: Duration = Duration::from_secs(2);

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
    pub(super) ended: CancellationToken,
    /// When it was started, together with the other tasks of the same reload.
    pub(super) since: Wall,
}

/// The sagas of an app, and its tasks.
pub(crate) struct Duties {
    pub(crate) sagas: Sagas,
    /// The version of each saga that can be started. It changes at each reload.
    pub(super) versions: watch::Sender<BTreeMap<String, String>>,
    /// The stored names, as of the last reload that has reached the store.
    pub(super) names: watch::Sender<Names>,
    pub(super) running: Mutex<Vec<(Duty, Stages)>>,
    pub(super) stopping: CancellationToken,
    pub(super) announcer_ended: CancellationToken,
}

impl Duties {
    pub(crate) fn of(host: &Host) -> Option<&Self> {
        host.part().get()
    }

    pub(super) fn running(&self) -> MutexGuard<'_, Vec<(Duty, Stages)>> {
        self.running.lock()
    }

    pub(super) fn wanted(&self, host: &Host) -> Vec<Duty> {
        let documents = &host.components.load_full().workflows;
        let mut replies: BTreeSet<_> = documents
            .iter()
            .flat_map(|document| &document.saga)
            .flat_map(|saga| saga.reply_topics())
            .collect();
        replies.extend(self.sagas.reply_topics().borrow().iter().flatten().map(|reply| {
            TopicName {
                pubsub: renames::pubsub(host, &reply.pubsub, &reply.topic)
                    .unwrap_or_else(|_| reply.pubsub.clone()),
                topic: reply.topic.clone(),
            }
        }));

        let mut duties: Vec<_> = replies.into_iter().map(Duty::Replies).collect();
        for document in documents {
            let policies = document.options().schedules;
            duties.extend(document.triggers.iter().enumerate().map(
                |(index, (trigger_name, trigger))| {
                    let is_schedule = matches!(trigger, Trigger::Schedule { .. });
                    let policy = if is_schedule { policies.get(trigger_name) } else { None };
                    Duty::Trigger {
                        name: document.head.name.clone(),
                        suffix: trigger_suffix(trigger_name),
                        trigger: trigger.clone().into(),
                        reads_history: document.reads_history(index),
                        policy: policy.copied().unwrap_or_default(),
                    }
                },
            ));
        }
        duties
    }

    /// The [first name](crate::first_names) of the saga or workflow `name`. It is known by the time that its triggers run.
    pub(super) fn first_name(host: &Host, name: &str) -> String {
        let Some(duties) = Self::of(host) else { return name.to_owned() };
        duties.names.borrow().first(name).to_owned()
    }

    /// Whether this process has subscribed to a reply topic, so that no reply there is missed.
    pub(super) fn has_read(&self, topic: &TopicName) -> bool {
        let is_read = |(duty, stages): &(Duty, Stages)| {
            matches!(duty, Duty::Replies(replies) if replies == topic)
                && stages.ready.is_cancelled()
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
        drop(within(world, Deadline::after(world, WAIT_TIMEOUT), ending).await);
    }
}

/// A part of a host: the key space of the block.
pub(crate) struct Store(pub(crate) Space);
