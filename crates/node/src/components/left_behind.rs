//! What the [move](super::moves) of a component would leave behind in the embedded store.
//!
//! What is known to be wanted is refused: events that wait, and changes that a copy has missed. The rest may be
//! the data of a trial, so it is refused only with `--strict-resources`.

use super::{
    manifest::{Manifest, RowChange},
    moves::{Successor, Unrecorded},
    stand_in::{DataError, RecordError, has_data},
};
use crate::{
    Node, check::Strictness, leftovers::LEFT_BEHIND, logging::NOTICE, state_stores::app_of_actor,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_events::{DelayedEvents, find_unread_topic, find_waiting_group};
use outrigger_kernel::{AppName, Wall, non_default_namespace};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{Adopts, clock::rfc3339, factory::EMBEDDED};
use std::collections::BTreeSet;

const SAME_FLAGS: &str = "give it the --data-dir and --resources-path of that app; if the runtimes are the nodes of a cluster, run `outrigger run --app-id idle --data-dir DIR` on each meanwhile";

/// Whether the move is recorded. From then on, no app runs on the embedded store, and others may write to the external system.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stage {
    BeforeMove,
    AfterMove,
}

#[derive(Debug)]
pub(super) enum LeftBehind {
    Events {
        topic: String,
        group: String,
    },
    /// Delayed events of this topic that the app has published, and does not adopt.
    UnadoptedEvents(String),
    /// Delayed events that no app can adopt, and the last of them.
    UnadoptableEvents {
        topic: String,
        due: Wall,
    },
    /// Events of a topic without groups, such as dead letters.
    UnreadTopic(String),
    /// Delayed events of these other apps, which may never start again.
    EventsOfOtherApps(BTreeSet<String>),
    Change(RowChange),
    ChangeOfOtherApp(RowChange),
    /// The app's actors, which were copied to keys with this prefix, and now have another.
    RenamedActors(String),
    /// All data, which was copied to this location. The database is another one, or has been emptied.
    CopiedElsewhere(String),
    NeverCopied,
}

impl LeftBehind {
    pub(super) async fn find(
        space: &Space,
        leaving: &Unrecorded,
        stage: Stage,
    ) -> Result<Option<Self>, RecordError> {
        let unread = |fault: StoreFault| RecordError::Refused(fault.into());
        let (target, keys, actor_prefix) = match &leaving.successor {
            Successor::Store { store, keys, actor_prefix } => (store, keys, actor_prefix),
            Successor::Broker { adopts_events, app_ids } => {
                return Self::find_events(space, leaving, *adopts_events, app_ids)
                    .await
                    .map_err(unread);
            }
        };
        let mut manifest = Manifest::of(space, &leaving.component, target);
        let mut locations = manifest.locations().await.map_err(unread)?;
        if !locations.is_empty() {
            let located = manifest.locate(target).await;
            located.map_err(|error| RecordError::Refused(DataError::External(Box::new(error))))?;
        }
        let here = [manifest.location().to_owned()];
        if !locations.contains(&here[0]) && has_data(space, &leaving.component).await? {
            return Ok(Some(locations.pop().map_or(Self::NeverCopied, Self::CopiedElsewhere)));
        }
        if locations.is_empty() {
            return Ok(None);
        }
        let own = manifest.find_uncopied(&here, |key| keys.contains(key));
        if let Some(change) = own.await.map_err(unread)? {
            return Ok(Some(Self::Change(change)));
        }
        if let Some(wanted) = actor_prefix
            && let Some(copied) = manifest.actor_prefix(&keys.actor_prefix).await.map_err(unread)?
            && copied != *wanted
        {
            return Ok(Some(Self::RenamedActors(copied)));
        }
        if stage == Stage::AfterMove {
            return Ok(None);
        }
        // The move takes the embedded store from the other apps too. Each of them may have a database of its own.
        let of_others = manifest.find_uncopied(&locations, |key| !keys.contains(key));
        Ok(of_others.await.map_err(unread)?.map(Self::ChangeOfOtherApp))
    }

    async fn find_events(
        space: &Space,
        leaving: &Unrecorded,
        adopts_events: bool,
        app_ids: &BTreeSet<String>,
    ) -> Result<Option<Self>, StoreFault> {
        let broker = &leaving.component.head.name;
        let snapshot = space.snapshot(Level::Linearizable).await?;
        let delayed = DelayedEvents::find(&*snapshot, broker, &leaving.app, app_ids).await?;
        // These come first, since only they are still refused after the move.
        if !adopts_events && let Some(topic) = delayed.own {
            return Ok(Some(Self::UnadoptedEvents(topic)));
        }
        if let Some((topic, group)) = find_waiting_group(&*snapshot, broker).await? {
            return Ok(Some(Self::Events { topic, group }));
        }
        if let Some((topic, due)) = delayed.unadoptable {
            return Ok(Some(Self::UnadoptableEvents { topic, due }));
        }
        if let Some(topic) = find_unread_topic(&*snapshot, broker).await? {
            return Ok(Some(Self::UnreadTopic(topic)));
        }
        let others = delayed.other_publishers;
        Ok((!others.is_empty()).then_some(Self::EventsOfOtherApps(others)))
    }

    pub(super) fn is_refused_by(&self, node: &Node, stage: Stage) -> bool {
        let may_be_unwanted = matches!(self, Self::UnreadTopic(_) | Self::NeverCopied);
        let needs_embedded_broker = matches!(
            self,
            Self::Events { .. } | Self::UnadoptableEvents { .. } | Self::UnreadTopic(_)
        );
        let is_too_late = needs_embedded_broker && stage == Stage::AfterMove;
        // They can adopt them only once some app has made the move.
        let is_up_to_others = matches!(self, Self::EventsOfOtherApps(_));
        if node.settings.allows_leftovers || is_too_late || is_up_to_others {
            return false;
        }
        !may_be_unwanted || node.settings.strictness == Strictness::Strict
    }

    pub(super) fn refusal(&self, leaving: &Unrecorded, stage: Stage) -> Failure {
        let name = &leaving.component.head.name;
        let what = format!("{name} cannot leave the embedded store yet");
        let failure = Failure::new(LEFT_BEHIND, Exit::Failed, what).why(self.cause());
        let run_apps = format!("start the apps without the entry {EMBEDDED}: \"false\"");
        let app_id = AppName::from_storage_name(&leaving.app).id();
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
                let app = app_of_actor(change.row.key()).unwrap_or("APP");
                let prune = if change.is_deletion { " --prune" } else { "" };
                let command = format!("{}{prune} --only-app", copy_command(name, app));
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

    pub(super) fn warn(&self, leaving: &Unrecorded) {
        let name = &leaving.component.head.name;
        let remedy = if matches!(self, Self::EventsOfOtherApps(_)) {
            format!("each is delivered only if its app runs with adopts: \"embedded:{name}\"")
        } else {
            // No copy is advised: the app is about to write to the external system, and a copy could undo that.
            format!(
                "a runtime with the entry {EMBEDDED}: \"true\" can still read the embedded data"
            )
        };
        tracing::warn!(target: NOTICE, "{name} has left the embedded store, but {}; {remedy}", self.cause());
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
                let apps = Vec::from_iter(apps.iter().map(String::as_str)).join(", ");
                format!("delayed events of {apps} are waiting there")
            }
            Self::Change(change) | Self::ChangeOfOtherApp(change) => {
                let kind = if change.is_deletion { "deletion" } else { "last write" };
                format!("the {kind} of {:.200?} has not been copied", change.row.key())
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
    leaving: &Unrecorded,
    change: Option<&RowChange>,
    stage: Stage,
) -> Failure {
    let mut command = copy_command(&leaving.component.head.name, &leaving.app);
    if change.is_some_and(|it| it.is_deletion) {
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

/// `app` is a storage name.
pub(super) fn copy_command(name: &str, app: &str) -> String {
    let app = AppName::from_storage_name(app);
    let command = format!("outrigger state copy embedded:{name} {name} --app-id {}", app.id());
    match non_default_namespace(app.namespace()) {
        Some(namespace) => format!("{command} --namespace {namespace}"),
        None => command,
    }
}
