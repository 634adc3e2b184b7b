//! The records of whether the embedded store [stands in](super::stand_in) for a component: a row in the store, and lines in the data folder.

use super::backend::{self, Choice};
use crate::{Node, engines::fence::IS_EXTERNAL};
use outrigger_command::failure::Failure;
use outrigger_events::is_broker_used;
use outrigger_kernel::Deadline;
use outrigger_keyspace::{CommitError, Level, Space, StoreFault, TransactError};
use outrigger_resources::{Component, type_catalog::Block};
use outrigger_server::factory::unusable;
use outrigger_state::{ApplyError, GetError, Store};
use outrigger_telemetry::logging::NOTICE;
use std::{fmt::Display, time::Duration};

const STORE_TIMEOUT: Duration = Duration::from_secs(5);
const RETRY_PAUSE: Duration = Duration::from_secs(2);

/// Why it is not known whether the embedded store has data of a component.
#[derive(Debug, thiserror::Error)]
pub(super) enum DataError {
    #[error(transparent)]
    State(#[from] GetError),
    #[error(transparent)]
    Store(#[from] StoreFault),
    #[error("its external system cannot be read: {0}")]
    External(Box<ApplyError>),
}

pub(super) type RecordError = TransactError<DataError>;

pub(super) async fn wait_for_store(node: &Node, component: &Component, error: impl Display) {
    let name = &component.head.name;
    tracing::warn!(target: NOTICE, "waiting for the store, which records where {name} has its data: {error}");
    node.world.sleep(RETRY_PAUSE).await;
}

/// The recorded choice, which is made now if there is none. Releases before 0.4 have left data, but no record.
pub(super) async fn choose_once(
    space: &Space,
    component: &Component,
    has_server: bool,
) -> Result<Choice, RecordError> {
    let choosing = space.transact(deadline(space), |tx| async move {
        let key = key(component);
        if let Some((is_external, _)) = tx.get::<_, _, DataError>(&IS_EXTERNAL, &key).await? {
            return Ok::<_, RecordError>(is_external);
        }
        let is_external = has_server && !has_data(space, component).await?;
        tx.put(&IS_EXTERNAL, &key, &is_external, None);
        Ok(is_external)
    });

    let outcome = choosing.await;
    if matches!(outcome, Err(TransactError::Commit(CommitError::Full(_)))) {
        // The runtime must start without a record, so that data can be deleted.
        return Ok(choice(has_server && !has_data(space, component).await?));
    }
    Ok(choice(outcome?.0))
}

/// Records the external system, unless that is a move and `may_move` is false. Returns the recorded choice.
pub(super) async fn choose_external(
    space: &Space,
    component: &Component,
    may_move: bool,
) -> Result<Choice, RecordError> {
    let choosing = space.transact(deadline(space), |tx| async move {
        let key = key(component);
        let recorded = tx
            .get::<_, _, DataError>(&IS_EXTERNAL, &key)
            .await?
            .map(|(is_external, _)| is_external);
        if !may_move && needs_move(recorded, space, component).await? {
            return Ok::<_, RecordError>(Choice::Embedded);
        }

        if recorded != Some(true) {
            // A move is a way out of a full store.
            tx.making_room();
            tx.put(&IS_EXTERNAL, &key, &true, None);
        }
        Ok(Choice::External)
    });
    Ok(choosing.await?.0)
}

/// Whether `component` [needs a move](needs_move) at present.
pub(super) async fn is_embedded(space: &Space, component: &Component) -> Result<bool, Failure> {
    let lookup = space.transact(deadline(space), |tx| async move {
        let recorded = tx.peek::<_, _, DataError>(&IS_EXTERNAL, &key(component)).await?;
        needs_move(recorded, space, component).await
    });
    Box::pin(lookup).await.map(|(found, _)| found).map_err(|error| unusable(component, &error))
}

/// Whether only a move lets `component` use its external system, if its record says `is_external`.
async fn needs_move(
    is_external: Option<bool>,
    space: &Space,
    component: &Component,
) -> Result<bool, RecordError> {
    Ok(match is_external {
        Some(is_external) => !is_external,
        None => {
            backend::is_late_addition(&component.type_name) && has_data(space, component).await?
        }
    })
}

/// A broker without waiting events counts too, since other instances may still subscribe there.
pub(super) async fn has_data(space: &Space, component: &Component) -> Result<bool, RecordError> {
    let name = component.head.name.as_str();
    if Block::of(&component.type_name) == Some(Block::State) {
        let page = Store::new(space.clone(), name).list("", None, 1).await;
        let page = page.map_err(|error| RecordError::Refused(error.into()))?;
        return Ok(!page.entries.is_empty() || page.next.is_some());
    }
    let snapshot = space.snapshot(Level::Linearizable).await?;
    is_broker_used(&*snapshot, name).await.map_err(|error| RecordError::Refused(error.into()))
}

pub(super) fn asks_to_move(component: &Component) -> bool {
    backend::embedded_entry(component) == Some(false)
}

pub(super) fn choice(is_external: bool) -> Choice {
    if is_external { Choice::External } else { Choice::Embedded }
}

pub(super) fn key(component: &Component) -> (String, String) {
    (component.head.name.clone(), component.type_name.to_ascii_lowercase())
}

pub(super) fn folder_line(component: &Component) -> String {
    let (name, kind) = key(component);
    format!("{name} {kind}")
}

pub(super) fn stand_in_line(component: &Component, app: &str) -> String {
    format!("{} embedded {app}", folder_line(component))
}

pub(super) fn moved_line(component: &Component, app: &str) -> String {
    format!("{} moved {app}", folder_line(component))
}

pub(super) fn deadline(space: &Space) -> Deadline {
    Deadline::after(&**space.world(), STORE_TIMEOUT)
}

pub(super) fn is_state_store(component: &Component) -> bool {
    Block::of(&component.type_name) == Some(Block::State)
}
