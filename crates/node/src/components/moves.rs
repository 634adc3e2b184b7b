//! Records that an app uses the external system of a component. For a [stand-in](super::stand_in), that is a move.
//!
//! Only a start while no other app runs makes a move, because any of them could keep writing to the embedded store. One that is
//! missed runs into the [fence](crate::engines::fence). Each app that has had the stand-in checks once what is
//! [left behind](super::left_behind).

use super::{
    backend::{self, Choice},
    left_behind::LeftBehind,
    stand_in::{
        DataError, RecordError, asks_to_move, choose_external, folder_line, moved_line,
        wait_for_store,
    },
};
use crate::{
    Node,
    engines::{FOLDER_HELD, fence::has_moved},
    leftovers::any_runs_elsewhere,
};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::RegistryError;
use outrigger_keyspace::{CommitError, Space, StoreFault, TransactError};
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

/// A component whose external system an app is about to use, as the store or the app's folder does not know yet.
#[derive(Debug)]
pub(crate) struct Unrecorded {
    pub(super) component: Component,
    /// The app's storage name.
    pub(super) app: String,
    /// For a state store, its server and its database.
    pub(super) location: String,
    /// Whether this is the app's first use of the external system since it has had a stand-in.
    pub(super) has_left_stand_in: bool,
}

/// Records that an app is about to use the external systems of `components`. A command such as `state copy` does not.
pub(crate) async fn record_external(
    node: &Node,
    components: &[Unrecorded],
    occasion: Occasion,
) -> Result<(), Failure> {
    // Brokers come first: their refusal asks the user to run the apps again.
    let (stores, brokers): (Vec<_>, Vec<_>) =
        components.iter().partition(|it| is_state_store(&it.component));
    for unrecorded in brokers.into_iter().chain(stores) {
        match node.engines.space(Backend::Engine) {
            Ok(space) => Box::pin(record_one(node, &space, unrecorded, occasion)).await?,
            // Without a record, the store's other runtimes would go on with the embedded store.
            Err(failure) if is_out_of_reach(&failure) && may_be_move(&unrecorded.component) => {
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
    unrecorded: &Unrecorded,
    occasion: Occasion,
) -> Result<(), Failure> {
    let component = &unrecorded.component;
    let name = &component.head.name;
    let mut is_leaving = unrecorded.has_left_stand_in;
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
            if is_alone {
                Box::pin(check_before_move(node, space, unrecorded)).await?;
            }
            is_leaving = true;
            // The record is read again in any case: the runtime that answers may just have made the move.
            outcome = Box::pin(choose_external(space, component, is_alone)).await;
        }
        let left = match outcome {
            Ok(Choice::External) if is_leaving => {
                Box::pin(LeftBehind::find(space, unrecorded)).await
            }
            Ok(Choice::External) => Ok(None),
            Ok(Choice::Embedded) => return Err(not_moved(component)),
            Err(error) => Err(error),
        };
        let error = match left {
            Ok(left) => {
                if let Some(left) = left {
                    judge_after_move(node, unrecorded, &left)?;
                }
                let folder = node.engines.served_externally();
                folder.remember(&folder_line(component));
                if is_leaving {
                    folder.remember(&moved_line(component, &unrecorded.app));
                }
                return Ok(());
            }
            Err(error) => error,
        };
        if !may_be_move(component) || matches!(error, TransactError::Commit(CommitError::Full(_))) {
            // External components work without the store. The next start or reload tries again.
            tracing::warn!(%error, "cannot record in the store that {name} is served by an external system");
            return Ok(());
        }
        if matches!(occasion, Occasion::Reload) || is_damage(&error) {
            return Err(unusable(component, &error));
        }
        // After a move without a record, the nodes that start later would be refused.
        wait_for_store(node, component, error).await;
    }
}

/// Fails if the move, which is not recorded yet, would leave something behind.
async fn check_before_move(
    node: &Node,
    space: &Space,
    leaving: &Unrecorded,
) -> Result<(), Failure> {
    let component = &leaving.component;
    let mut found =
        LeftBehind::find(space, leaving).await.map_err(|error| unusable(component, &error))?;
    if found.is_none() {
        let search = LeftBehind::find_of_other_apps(space, leaving);
        found = search.await.map_err(|fault| unusable(component, &fault))?;
    }
    match found {
        Some(left) if left.is_refused_by(node) => Err(left.refusal(leaving)),
        _ => Ok(()),
    }
}

/// The same once the move is recorded: a missed runtime could write until then, and another app may have made the move.
fn judge_after_move(node: &Node, leaving: &Unrecorded, left: &LeftBehind) -> Result<(), Failure> {
    // A copy is still possible, but the subscribers no longer read the embedded broker.
    if is_state_store(&leaving.component) && left.is_refused_by(node) {
        return Err(left.refusal(leaving).help(format!(
            "the move is recorded, so only the entry {EMBEDDED}: \"true\" lets an app use the embedded data"
        )));
    }
    left.warn(leaving);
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

fn is_damage(error: &RecordError) -> bool {
    matches!(
        error,
        TransactError::Corrupt(_)
            | TransactError::Refused(DataError::Store(StoreFault::Damaged(_)))
    )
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
