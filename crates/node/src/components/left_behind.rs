//! What the [move](super::moves) of a component would leave behind in the embedded store.
//!
//! What is known to be wanted is refused: events that a group has not handled, and changes that a copy has missed. The rest may be
//! the data of a trial, so it is refused only with `--strict-resources`.

use super::{
    manifest::{Manifest, Uncopied},
    moves::{Unrecorded, is_state_store},
    stand_in::{RecordError, has_data},
};
use crate::{
    Node, check::Strictness, leftovers::LEFT_BEHIND, logging::NOTICE, state_stores::app_of_actor,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_events::{find_unread_topic, find_waiting_group};
use outrigger_kernel::{AppName, non_default_namespace};
use outrigger_keyspace::{Level, Space, StoreFault};
use outrigger_server::factory::EMBEDDED;

const SAME_FLAGS: &str = "give it the --data-dir and --resources-path of that app; if the runtimes are the nodes of a cluster, run `outrigger run --app-id idle --data-dir DIR` on each meanwhile";

#[derive(Debug)]
pub(super) enum LeftBehind {
    Events {
        topic: String,
        group: String,
    },
    /// Events of a topic without groups, such as dead letters.
    UnreadTopic(String),
    Change(Uncopied),
    /// All data, which was copied only to this other location.
    CopiedElsewhere(String),
    NeverCopied,
}

impl LeftBehind {
    pub(super) async fn find(
        space: &Space,
        leaving: &Unrecorded,
    ) -> Result<Option<Self>, RecordError> {
        let unread = |fault: StoreFault| RecordError::Refused(fault.into());
        let component = &leaving.component;
        if !is_state_store(component) {
            return Self::find_events(space, &component.head.name).await.map_err(unread);
        }
        let manifest = Manifest::of(space, component, &leaving.location);
        if manifest.has_begun().await.map_err(unread)? {
            // Each app copies its own actors.
            let is_own = |app: Option<&str>| app.is_none_or(|app| app == leaving.app);
            return Ok(manifest.find_uncopied(is_own).await.map_err(unread)?.map(Self::Change));
        }
        if !has_data(space, component).await? {
            return Ok(None);
        }
        let elsewhere = manifest.locations().await.map_err(unread)?.pop();
        Ok(Some(elsewhere.map_or(Self::NeverCopied, Self::CopiedElsewhere)))
    }

    /// A change of another app's actors that no copy has. It must be found before the move: once this app writes to a database that
    /// they share, no copy to it is exact any more.
    pub(super) async fn find_of_other_apps(
        space: &Space,
        leaving: &Unrecorded,
    ) -> Result<Option<Self>, StoreFault> {
        let manifest_at = |location: &str| Manifest::of(space, &leaving.component, location);
        let own = manifest_at(&leaving.location);
        if !is_state_store(&leaving.component) || !own.has_begun().await? {
            return Ok(None);
        }
        let locations = own.locations().await?;
        let mut checked = vec![leaving.app.clone()];
        'apps: loop {
            let is_next =
                |app: Option<&str>| app.is_some_and(|app| checked.iter().all(|it| it != app));
            let Some(uncopied) = own.find_uncopied(is_next).await? else { return Ok(None) };
            let owner = app_of_actor(uncopied.row.key()).unwrap_or_default().to_owned();
            // A deletion is known only where its row was copied to. For a write, the app may have a database of its own.
            for location in locations.iter().filter(|_| !uncopied.is_deleted) {
                let other = manifest_at(location);
                if other.find_uncopied(|app| app == Some(owner.as_str())).await?.is_none() {
                    checked.push(owner);
                    continue 'apps;
                }
            }
            return Ok(Some(Self::Change(uncopied)));
        }
    }

    async fn find_events(space: &Space, broker: &str) -> Result<Option<Self>, StoreFault> {
        let snapshot = space.snapshot(Level::Linearizable).await?;
        if let Some((topic, group)) = find_waiting_group(&*snapshot, broker).await? {
            return Ok(Some(Self::Events { topic, group }));
        }
        Ok(find_unread_topic(&*snapshot, broker).await?.map(Self::UnreadTopic))
    }

    pub(super) fn is_refused_by(&self, node: &Node) -> bool {
        let may_be_unwanted = matches!(self, Self::UnreadTopic(_) | Self::NeverCopied);
        !node.settings.allows_leftovers
            && (!may_be_unwanted || node.settings.strictness == Strictness::Strict)
    }

    pub(super) fn refusal(&self, leaving: &Unrecorded) -> Failure {
        let name = &leaving.component.head.name;
        let what = format!("{name} cannot leave the embedded store yet");
        let failure = Failure::new(LEFT_BEHIND, Exit::Failed, what).why(self.cause(leaving));
        let run_apps = format!("start the apps without the entry {EMBEDDED}: \"false\"");
        let app_id = AppName::from_storage_name(&leaving.app).id();
        let failure = match self {
            Self::Events { topic, group } => failure
                .help(format!("{run_apps} until `outrigger topic show {name} {topic} --app-id {app_id}` shows no lag"))
                .help(format!("if nobody reads as that group any more, run `outrigger topic delete-group {name} {topic} {group} --app-id {app_id}` meanwhile")),
            Self::UnreadTopic(_) => {
                failure.help(format!("{run_apps}, and subscribe to those events or redrive them"))
            }
            Self::Change(_) | Self::CopiedElsewhere(_) | Self::NeverCopied => {
                let change = if let Self::Change(it) = self { Some(it) } else { None };
                let prune = if change.is_some_and(|it| it.is_deleted) { " --prune" } else { "" };
                let app = change.and_then(|it| app_of_actor(it.row.key())).unwrap_or(&leaving.app);
                let copy = copy_command(name, app);
                failure.help(format!("run `{copy}{prune}`, without --keep-existing")).help(SAME_FLAGS)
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
        tracing::warn!(target: NOTICE, "{name} has left the embedded store, but {}; {remedy}", self.cause(leaving));
    }

    fn cause(&self, leaving: &Unrecorded) -> String {
        match self {
            Self::Events { topic, group } => {
                format!("the group {group} has not handled all events of {topic}")
            }
            Self::UnreadTopic(topic) => {
                format!("the topic {topic} has events or dead letters that no group reads")
            }
            Self::Change(Uncopied { row, is_deleted }) => {
                let change = if *is_deleted { "deletion" } else { "last write" };
                format!("the {change} of {:.200?} has not been copied", row.key())
            }
            Self::CopiedElsewhere(location) => {
                format!("its data was copied to {location}, and not to {}", leaving.location)
            }
            Self::NeverCopied => "no copy of its data is known".to_owned(),
        }
    }
}

/// `app` is a storage name.
fn copy_command(name: &str, app: &str) -> String {
    let app = AppName::from_storage_name(app);
    let command = format!("outrigger state copy embedded:{name} {name} --app-id {}", app.id());
    match non_default_namespace(app.namespace()) {
        Some(namespace) => format!("{command} --namespace {namespace}"),
        None => command,
    }
}
