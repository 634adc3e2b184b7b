//! What the [move](super::moves) of a component would leave behind in the embedded store.
//!
//! What is known to be wanted is refused: events that wait, and changes that a copy has missed. The rest may be
//! the data of a trial, so it is refused only with `--strict-resources`.

use super::{
    manifest::{Manifest, RowChange, location_of},
    moves::{Successor, Unrecorded},
    stand_in::{RecordError, has_data},
};
use crate::{
    Node,
    check::Strictness,
    leftovers::LEFT_BEHIND,
    logging::NOTICE,
    state_stores::{ONLY_APP_ADVICE, app_of_actor},
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_events::{DelayedEvents, find_unread_topic, find_waiting_group};
use outrigger_kernel::{AppName, Wall, non_default_namespace};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::{Adopts, clock::rfc3339, factory::EMBEDDED};
use outrigger_state::{AnyStore, AppKeys, Store, StoredKey};
use std::{collections::BTreeSet, slice};

const SAME_FLAGS: &str = "give it the --data-dir and --resources-path of that app; if the runtimes are the nodes of a cluster, run `outrigger run --app-id idle --data-dir DIR` on each meanwhile";

/// How many of an app's keys are looked up in the external system before a move.
const SAMPLE_KEYS: usize = 16;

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
    Change(RowChange),
    ChangeOfOtherApp(RowChange),
    /// All data, which the external system has lost since the copy. This is one of its keys.
    Emptied(String),
    /// All data, which was never copied to the `wanted` location.
    CopiedElsewhere {
        copied_to: String,
        wanted: String,
    },
    NeverCopied,
}

impl LeftBehind {
    pub(super) async fn find(
        space: &Space,
        leaving: &Unrecorded,
        stage: Stage,
    ) -> Result<Option<Self>, RecordError> {
        let unread = |fault: StoreFault| RecordError::Refused(fault.into());
        let (target, keys) = match &leaving.successor {
            Successor::Store { store, keys } => (store, keys),
            Successor::Broker { adopts_events, app_ids } => {
                return Self::find_events(space, leaving, *adopts_events, app_ids)
                    .await
                    .map_err(unread);
            }
        };
        let location = location_of(target).to_owned();
        let manifest = Manifest::of(space, &leaving.component, &location);
        let mut locations = manifest.locations().await.map_err(unread)?;
        if !locations.contains(&location) && has_data(space, &leaving.component).await? {
            return Ok(Some(match locations.pop() {
                Some(copied_to) => Self::CopiedElsewhere { copied_to, wanted: location },
                None => Self::NeverCopied,
            }));
        }
        if locations.is_empty() {
            return Ok(None);
        }
        let own = manifest.find_uncopied(slice::from_ref(&location), |key| keys.contains(key));
        if let Some(change) = own.await.map_err(unread)? {
            return Ok(Some(Self::Change(change)));
        }
        if stage == Stage::AfterMove {
            return Ok(None);
        }
        // The move takes the embedded store from the other apps too. Each of them may have a database of its own.
        let of_others = manifest.find_uncopied(&locations, |key| !keys.contains(key));
        if let Some(change) = of_others.await.map_err(unread)? {
            return Ok(Some(Self::ChangeOfOtherApp(change)));
        }
        let source = Store::new(space.clone(), &leaving.component.head.name);
        Ok(find_lost_key(&source, target, keys).await?.map(Self::Emptied))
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
        Ok(find_unread_topic(&*snapshot, broker).await?.map(Self::UnreadTopic))
    }

    pub(super) fn is_refused_by(&self, node: &Node, stage: Stage) -> bool {
        let may_be_unwanted = matches!(self, Self::UnreadTopic(_) | Self::NeverCopied);
        let needs_embedded_broker = matches!(
            self,
            Self::Events { .. } | Self::UnadoptableEvents { .. } | Self::UnreadTopic(_)
        );
        let is_too_late = needs_embedded_broker && stage == Stage::AfterMove;
        if node.settings.allows_leftovers || is_too_late {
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
            Self::UnadoptedEvents(_) => {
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
            Self::Emptied(_) => {
                let command = copy_command(name, &leaving.app);
                failure.help(format!("run `{command} --overwrite`")).help(SAME_FLAGS).help(ONLY_APP_ADVICE)
            }
            Self::CopiedElsewhere { .. } | Self::NeverCopied => {
                advise_copy(failure, leaving, None, stage)
            }
        };
        failure.help("or start with --allow-leftovers, to leave that behind")
    }

    pub(super) fn warn(&self, leaving: &Unrecorded) {
        let name = &leaving.component.head.name;
        // No copy is advised: the app is about to write to the external system, and a copy could undo that.
        let remedy = format!(
            "a runtime with the entry {EMBEDDED}: \"true\" can still read the embedded data"
        );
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
            Self::Change(change) | Self::ChangeOfOtherApp(change) => {
                let kind = if change.is_deletion { "deletion" } else { "last write" };
                format!("the {kind} of {:.200?} has not been copied", change.row.key())
            }
            Self::Emptied(key) => {
                format!("its database no longer has the keys that were copied, such as {key:.200?}")
            }
            Self::CopiedElsewhere { copied_to, wanted } => {
                format!("its data was copied to {copied_to}, and not to {wanted}")
            }
            Self::NeverCopied => "no copy of its data is known".to_owned(),
        }
    }
}

/// A key of the app in `source`, if `target` has none of a sample. No note of a copy shows that a database was emptied afterwards.
async fn find_lost_key(
    source: &Store,
    target: &AnyStore,
    keys: &AppKeys,
) -> Result<Option<String>, RecordError> {
    let page = AnyStore::from(source.clone()).page(&keys.prefix, None).await;
    let entries = page.map_err(|error| RecordError::Refused(error.into()))?.entries;
    // Values with a lifetime may have ended, and actors may have other keys there.
    let lasting = entries.into_iter().filter(|it| it.item.expires_at.is_none()).map(|it| it.key);
    let values = lasting.filter(|key| matches!(StoredKey::parse(key), StoredKey::Value { .. }));
    let sample = Vec::from_iter(values.filter(|key| keys.contains(key)).take(SAMPLE_KEYS));
    for key in &sample {
        // A database that fails is no proof of a loss.
        if !matches!(target.get(key).await, Ok(None)) {
            return Ok(None);
        }
    }
    Ok(sample.into_iter().next())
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
    if stage == Stage::AfterMove {
        command.push_str(" --only-app");
    }
    let failure =
        failure.help(format!("run `{command}`, without --keep-existing")).help(SAME_FLAGS);
    match stage {
        Stage::BeforeMove => failure.help(ONLY_APP_ADVICE),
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
