//! [`Move`]: a component leaves the embedded store, which has stood in for its external system, and what is in the way of that.

use outrigger_command::failure::{Exit, Failure};
use outrigger_kernel::{AppName, StorageName, Wall, non_default_namespace};
use outrigger_resources::{Component, type_catalog::Block};
use outrigger_server::{
    Adopts,
    clock::rfc3339,
    factory::{EMBEDDED, unusable},
};
use outrigger_state::StoredKey;
use std::{collections::BTreeSet, fmt};

const SAME_FLAGS: &str = "give it the --data-dir and --resources-path of that app; if the runtimes are the nodes of a cluster, run `outrigger run --app-id idle --data-dir DIR` on each meanwhile";

/// A move that is not plainly safe.
#[derive(Clone, Debug, PartialEq)]
pub struct Move {
    /// The document of the component.
    pub component: Component,
    /// The app.
    pub app: StorageName,
    /// What is in the way.
    pub obstacle: Obstacle,
}

/// What is in the way of a [`Move`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Obstacle {
    /// The document does not ask for it.
    NotAsked,
    /// An app of the store runs, and could keep writing to the stand-in.
    AppsRun,
    /// This would stay in the embedded store.
    Leaves(LeftBehind, Stage),
}

/// Whether the move is recorded. From then on, no app runs on the embedded store, and others may write to the external system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Stage {
    /// It is not.
    BeforeMove,
    /// It is.
    AfterMove,
}

/// What a move would leave in the embedded store.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum LeftBehind {
    /// Events that a group has not handled.
    Events {
        /// Their topic.
        topic: String,
        /// The group.
        group: String,
    },
    /// Delayed events of this topic that the app has published, and does not adopt.
    UnadoptedEvents(String),
    /// Delayed events that no app can adopt.
    UnadoptableEvents {
        /// The topic of the last of them.
        topic: String,
        /// When that is due.
        due: Wall,
    },
    /// Events of a topic without groups, such as dead letters.
    UnreadTopic(String),
    /// Delayed events of these other apps, which may never start again.
    EventsOfOtherApps(BTreeSet<StorageName>),
    /// A change of a key of the app.
    Change(UncopiedChange),
    /// A change of another key.
    ChangeOfOtherApp(UncopiedChange),
    /// The app's actors, which were copied to keys with this prefix, and now have another.
    RenamedActors(String),
    /// All data, which was copied to this location. The database is another one, or has been emptied.
    CopiedElsewhere(String),
    /// All data, of which no copy is known.
    NeverCopied,
}

/// The last change of a key, which no copy has.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UncopiedChange {
    /// The key.
    pub key: String,
    /// Whether it was deleted.
    pub is_deletion: bool,
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let name = &self.component.head.name;
        let Obstacle::Leaves(left, stage) = &self.obstacle else {
            return write!(f, "{name} cannot be used: {}", self.why_not_allowed());
        };
        let cause = left.cause();
        match stage {
            Stage::BeforeMove => write!(f, "{name} would leave the embedded store, but {cause}"),
            Stage::AfterMove if matches!(left, LeftBehind::EventsOfOtherApps(_)) => write!(
                f,
                "{name} has left the embedded store, but {cause}; each is delivered only if its app runs with adopts: \"embedded:{name}\""
            ),
            // No copy is advised: the app is about to write to the external system, and a copy could undo that.
            Stage::AfterMove => write!(
                f,
                "{name} has left the embedded store, but {cause}; a runtime with the entry {EMBEDDED}: \"true\" can still read the embedded data"
            ),
        }
    }
}

impl Move {
    /// The error if it is refused. `code` is that for what it leaves behind.
    pub(crate) fn failure(&self, code: &'static str) -> Failure {
        match &self.obstacle {
            Obstacle::Leaves(left, stage) => left.refusal(self, *stage, code),
            Obstacle::NotAsked | Obstacle::AppsRun => self.not_allowed(),
        }
    }

    fn why_not_allowed(&self) -> &'static str {
        if self.obstacle == Obstacle::AppsRun {
            "it cannot leave the embedded store while an app of that store is running"
        } else {
            "`outrigger run` keeps its data in the embedded store"
        }
    }

    fn not_allowed(&self) -> Failure {
        let Self { component, app, .. } = self;
        let name = &component.head.name;
        let reason = self.why_not_allowed();
        let failure = unusable(component, &reason)
            .help(format!("to use the embedded data, set the entry {EMBEDDED}: \"true\""));
        let last = "and start them with that entry set to \"false\"";
        if Block::of(&component.type_name) == Some(Block::State) {
            failure
                .help(format!("to move, stop all apps, run `{}`, {last}", copy_command(name, app.name())))
                .help("if their runtimes are the nodes of a cluster, run `outrigger run --app-id idle --data-dir DIR` on each during the copy")
        } else {
            failure
                .help(format!("to move, let the subscribers handle the waiting events, stop all apps, {last}"))
                .help(format!("if delayed events are waiting, also add the entries adopts: \"embedded:{name}\" and waitForSubscribers: \"2m\""))
        }
    }
}

impl LeftBehind {
    fn refusal(&self, leaving: &Move, stage: Stage, code: &'static str) -> Failure {
        let name = &leaving.component.head.name;
        let what = format!("{name} cannot leave the embedded store yet");
        let failure = Failure::new(code, Exit::Failed, what).why(self.cause());
        let run_apps = format!("start the apps without the entry {EMBEDDED}: \"false\"");
        let app_id = leaving.app.name().id();
        let failure = match self {
            Self::Events { topic, group } => failure
                .help(format!("{run_apps} until `outrigger topic show {name} {topic} --app-id {app_id}` shows no lag"))
                .help(format!("if nobody reads as that group any more, run `outrigger topic delete-group {name} {topic} {group} --app-id {app_id}` meanwhile")),
            Self::UnadoptedEvents(_) | Self::EventsOfOtherApps(_) => {
                failure.help(Adopts { name: name.clone(), is_embedded: true }.advice(name))
            }
            Self::UnadoptableEvents { due, .. } => {
                failure.help(format!("{run_apps} until the last one is due, at {}", rfc3339(*due)))
            }
            Self::UnreadTopic(_) => {
                failure.help(format!("{run_apps}, and subscribe to those events or redrive them"))
            }
            Self::Change(change) => advise_copy(failure, leaving, Some(change), stage),
            Self::ChangeOfOtherApp(change) => {
                // A key's prefix need not be the id of its app.
                let app = match StoredKey::parse(&change.key) {
                    StoredKey::ActorValue { app, .. } | StoredKey::ActorFence { app, .. } => app,
                    _ => "APP",
                };
                let prune = if change.is_deletion { " --prune" } else { "" };
                let command = format!("{}{prune} --only-app", copy_command(name, AppName::from_storage_name(app)));
                failure.help(format!("for the app that has this key, run `{command}`")).help(SAME_FLAGS)
            }
            Self::CopiedElsewhere(_) => {
                let failure = failure.help("check the address and the name of the database; only if they are right, copy again");
                advise_copy(failure, leaving, None, stage)
            }
            Self::RenamedActors(_) | Self::NeverCopied => advise_copy(failure, leaving, None, stage),
        };
        failure.help("or start with --allow-leftovers, to leave that behind")
    }

    fn cause(&self) -> String {
        match self {
            Self::Events { topic, group } => {
                format!("the group {group} has not handled all events of {topic}")
            }
            Self::UnadoptedEvents(topic) => {
                format!("this app has delayed events for {topic}, and does not adopt them")
            }
            Self::UnadoptableEvents { topic, .. } => format!(
                "{topic} has delayed events that cannot be adopted: their payload is in a claim check, or an earlier release has stored them with a source that is not the id of a known app"
            ),
            Self::UnreadTopic(topic) => {
                format!("the topic {topic} has events or dead letters that no group reads")
            }
            Self::EventsOfOtherApps(apps) => {
                let apps = Vec::from_iter(apps.iter().map(StorageName::as_str)).join(", ");
                format!("delayed events of {apps} are waiting there")
            }
            Self::Change(change) | Self::ChangeOfOtherApp(change) => {
                let kind = if change.is_deletion { "deletion" } else { "last write" };
                format!("the {kind} of {:.200?} has not been copied", change.key)
            }
            Self::RenamedActors(prefix) => format!(
                "the state of its actors was copied to keys that begin with {prefix:?}, which they no longer use"
            ),
            Self::CopiedElsewhere(location) => format!(
                "its data was copied to {location}, and its database has no record of that: it may be another one, or have been emptied"
            ),
            Self::NeverCopied => "no copy of its data is known".to_owned(),
        }
    }
}

/// Adds to `failure` how to copy the data, or the `change` that is missing.
fn advise_copy(
    failure: Failure,
    leaving: &Move,
    change: Option<&UncopiedChange>,
    stage: Stage,
) -> Failure {
    let mut command = copy_command(&leaving.component.head.name, leaving.app.name());
    if change.is_some_and(|change| change.is_deletion) {
        command.push_str(" --prune");
    }
    let failure =
        failure.help(format!("run `{command}`, without --keep-existing")).help(SAME_FLAGS);
    match stage {
        Stage::BeforeMove => failure,
        Stage::AfterMove => failure.help(format!(
            "the move is recorded, so only the entry {EMBEDDED}: \"true\" lets an app use the embedded data"
        )),
    }
}

fn copy_command(name: &str, app: AppName<'_>) -> String {
    let command = format!("outrigger state copy embedded:{name} {name} --app-id {}", app.id());
    match non_default_namespace(app.namespace()) {
        Some(namespace) => format!("{command} --namespace {namespace}"),
        None => command,
    }
}
