//! Records that an app uses the external system of a component. For a [stand-in](super::stand_in), that is a move.
//!
//! Only a start while no other app runs makes a move, because any of them could keep writing to the embedded store. One that is
//! missed runs into the [fence](crate::engines::fence). A broker moves only without waiting events, and a state store is used only
//! if its [manifest](super::manifest) shows nothing that its copy has missed.

use super::{
    backend::{self, Choice},
    manifest::{self, Manifest, Uncopied},
    stand_in::{RecordError, asks_to_move, choose_external, folder_line, has_data, wait_for_store},
};
use crate::{
    Node,
    check::Strictness,
    engines::{FOLDER_HELD, fence::has_moved},
    leftovers::{LEFT_BEHIND, any_runs_elsewhere},
    logging::NOTICE,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::RegistryError;
use outrigger_events::find_waiting_group;
use outrigger_keyspace::{CommitError, Level, Space, StoreFault, TransactError};
use outrigger_resources::{Component, type_catalog::Block};
use outrigger_server::factory::{Backend, EMBEDDED, unusable};
use std::time::Duration;

/// How long a registered runtime must be silent before a move goes ahead without it.
const GONE_AFTER: Duration = Duration::from_secs(10);

impl Node {
    /// Waits until a component that this process serves from the embedded store has moved. Returns why the process has to end.
    pub async fn until_component_moves(&self) -> Failure {
        let name = self.engines.fence.until_moved().await;
        Failure::new("OUTR-0029", Exit::StoreFailed, has_moved(name))
            .why("it was served from the embedded store, which has refused this runtime since the move")
            .help("start this runtime again, with the same resource files as the others")
    }
}

/// When an app begins to use its components.
#[derive(Clone, Copy, Debug)]
pub(crate) enum Occasion {
    Start,
    Reload,
}

/// Records that an app is about to use the external systems of `components`. A command such as `state copy` does not.
pub(crate) async fn record_external(
    node: &Node,
    components: &[Component],
    occasion: Occasion,
) -> Result<(), Failure> {
    // Brokers come first: their refusal asks the user to run the apps again.
    let (stores, brokers): (Vec<_>, Vec<_>) = components.iter().partition(|it| is_state_store(it));
    for component in brokers.into_iter().chain(stores) {
        match node.engines.space(Backend::Engine) {
            Ok(space) => Box::pin(record_one(node, &space, component, occasion)).await?,
            // Without a record, the store's other runtimes would go on with the embedded store.
            Err(failure) if is_out_of_reach(&failure) && may_be_move(component) => {
                return Err(failure);
            }
            Err(_) => {}
        }
    }
    Ok(())
}

async fn record_one(
    node: &Node,
    space: &Space,
    component: &Component,
    occasion: Occasion,
) -> Result<(), Failure> {
    let name = &component.head.name;
    loop {
        let mut outcome = Box::pin(choose_external(space, component, false)).await;
        if matches!(occasion, Occasion::Start)
            && asks_to_move(component)
            && matches!(outcome, Ok(Choice::Embedded))
        {
            let is_alone = match any_runs_elsewhere(node, &|_| true, GONE_AFTER).await {
                Ok(has_others) => !has_others,
                Err(
                    error @ (RegistryError::TooMany | RegistryError::Store(StoreFault::Damaged(_))),
                ) => {
                    return Err(unusable(component, &error));
                }
                Err(error) => {
                    wait_for_store(node, component, error).await;
                    continue;
                }
            };
            if is_alone && !node.settings.allows_leftovers {
                Box::pin(check_before_move(node, space, component)).await?;
            }
            // The record is read again in any case: the runtime that answers may just have made the move.
            outcome = Box::pin(choose_external(space, component, is_alone)).await;
        }
        let error = match outcome {
            Ok(Choice::External) => match Box::pin(close_manifest(node, space, component)).await {
                Ok(None) => {
                    node.engines.served_externally().remember(&folder_line(component));
                    return Ok(());
                }
                Ok(Some(uncopied)) => {
                    return Err(manifest::not_copied(component, &uncopied).help(format!(
                        "the move is recorded, so only the entry {EMBEDDED}: \"true\" lets an app use the embedded data"
                    )));
                }
                Err(fault @ StoreFault::Damaged(_)) => return Err(unusable(component, &fault)),
                Err(fault) => RecordError::Refused(fault.into()),
            },
            Ok(Choice::Embedded) => return Err(not_moved(component)),
            Err(error) => error,
        };
        if !may_be_move(component) || matches!(error, TransactError::Commit(CommitError::Full(_))) {
            // External components work without the store. The next start or reload tries again.
            tracing::warn!(%error, "cannot record in the store that {name} is served by an external system");
            return Ok(());
        }
        if matches!(occasion, Occasion::Reload) || matches!(error, TransactError::Corrupt(_)) {
            return Err(unusable(component, &error));
        }
        // After a move without a record, the nodes that start later would be refused.
        wait_for_store(node, component, error).await;
    }
}

/// Deletes the manifest of the copy of `component`, unless it shows a row that was not copied. Returns that row.
///
/// This repeats the check before the move, since a missed runtime could write until the record closed the fence.
async fn close_manifest(
    node: &Node,
    space: &Space,
    component: &Component,
) -> Result<Option<Uncopied>, StoreFault> {
    let manifest = Manifest::of(space, component);
    if !manifest.has_begun().await? {
        return Ok(None);
    }
    if !node.settings.allows_leftovers
        && let Some(uncopied) = manifest.find_uncopied().await?
    {
        return Ok(Some(uncopied));
    }
    manifest.clear().await?;
    Ok(None)
}

async fn check_before_move(
    node: &Node,
    space: &Space,
    component: &Component,
) -> Result<(), Failure> {
    if is_state_store(component) {
        check_copy(node, space, component).await
    } else {
        refuse_waiting_events(space, component).await
    }
}

async fn refuse_waiting_events(space: &Space, component: &Component) -> Result<(), Failure> {
    let name = &component.head.name;
    let search =
        async { find_waiting_group(&*space.snapshot(Level::Linearizable).await?, name).await };
    let found = search.await.map_err(|fault| unusable(component, &fault))?;
    let Some((topic, group)) = found else { return Ok(()) };
    let what = format!("{name} cannot leave the embedded store while events wait there");
    Err(Failure::new(LEFT_BEHIND, Exit::Failed, what)
        .why(format!("the group {group} has not handled all events of {topic}, and events are not copied"))
        .help(format!("start the apps without the entry {EMBEDDED}: \"false\" until `outrigger topic show {name} {topic}` shows no lag"))
        .help(format!("if nobody reads as that group any more, run `outrigger topic delete-group {name} {topic} {group}` meanwhile"))
        .help("or start with --allow-leftovers, to go on without those events"))
}

async fn check_copy(node: &Node, space: &Space, component: &Component) -> Result<(), Failure> {
    let manifest = Manifest::of(space, component);
    let unread = |fault| unusable(component, &fault);
    if manifest.has_begun().await.map_err(unread)? {
        let uncopied = manifest.find_uncopied().await.map_err(unread)?;
        return uncopied.map_or(Ok(()), |it| Err(manifest::not_copied(component, &it)));
    }
    if !has_data(space, component).await.map_err(|error| unusable(component, &error))? {
        return Ok(());
    }
    // A move without any copy is refused only on request, since the embedded data may be that of a trial.
    let name = &component.head.name;
    let what = format!("{name} leaves the embedded store, but no copy of its data is known");
    let copy = format!("run `outrigger state copy embedded:{name} {name}`");
    if node.settings.strictness == Strictness::Strict {
        return Err(Failure::new(LEFT_BEHIND, Exit::Failed, what)
            .help(copy)
            .help("or start with --allow-leftovers, to go on without that data"));
    }
    tracing::warn!(target: NOTICE, "{what}; if the apps need that data, stop them and {copy}; --strict-resources refuses this");
    Ok(())
}

fn not_moved(component: &Component) -> Failure {
    let name = &component.head.name;
    let reason = if asks_to_move(component) {
        "it cannot leave the embedded store while an app of that store is running"
    } else {
        "`outrigger run` keeps its data in the embedded store"
    };
    let failure = unusable(component, &reason)
        .help(format!("to use the embedded data, set the entry {EMBEDDED}: \"true\""));
    let last = "and start them with that entry set to \"false\"";
    if is_state_store(component) {
        failure
            .help(format!("to move, stop all apps, run `outrigger state copy embedded:{name} {name}`, {last}"))
            .help("if their runtimes are the nodes of a cluster, run `outrigger run --app-id idle --data-dir DIR` on each during the copy")
    } else {
        failure
            .help(format!(
                "to move, let the subscribers handle the waiting events, stop all apps, {last}"
            ))
            .help(format!(
                "if delayed events are waiting, also add the entries adopts: \"embedded:{name}\" and waitForSubscribers: \"2m\""
            ))
    }
}

/// Whether a store that cannot be opened may be in use by others.
fn is_out_of_reach(failure: &Failure) -> bool {
    failure.code() == FOLDER_HELD || matches!(failure.exit(), Exit::Unavailable)
}

fn may_be_move(component: &Component) -> bool {
    asks_to_move(component) && backend::is_late_addition(&component.type_name)
}

pub(super) fn is_state_store(component: &Component) -> bool {
    Block::of(&component.type_name) == Some(Block::State)
}
