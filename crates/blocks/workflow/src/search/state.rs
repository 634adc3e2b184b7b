//! Whether the index of an app is complete, and what a search does for an instance that an earlier release has stored.

use crate::{
    history,
    names::EngineName,
    record::Instance,
    tables::{ALL_BY_TIME, IndexPhase, IndexState, Keys, SEARCH_INDEX},
};
use outrigger_keyspace::{Snapshot, StoreFault};

/// The process that owns this slot does the work in the background.
pub(super) const BUILDING_SLOT: u32 = 0;

/// The state of the index of an app, and the revision of its row.
pub(super) struct StoredState {
    pub(super) state: IndexState,
    pub(super) revision: u64,
}

impl StoredState {
    pub(super) async fn read(
        snapshot: &dyn Snapshot,
        engine: &EngineName,
    ) -> Result<Self, StoreFault> {
        let key = (engine.clone(),);
        let rows = snapshot.get_many(&[SEARCH_INDEX.key(&key), ALL_BY_TIME.key(&key)]).await?;
        let [row, of_earlier_release] = <[_; 2]>::try_from(rows).unwrap_or_default();
        let revision = row.as_ref().map_or(0, |row| row.revision);
        let state = match (row, of_earlier_release) {
            (Some(row), None) => SEARCH_INDEX.decode(row.bytes)?,
            _ => IndexState::default(),
        };
        Ok(Self { state, revision })
    }
}

/// Whether the index has exactly the rows of the instances of `engine`.
pub(crate) async fn is_complete(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
) -> Result<bool, StoreFault> {
    Ok(StoredState::read(snapshot, engine).await?.state.phase() == IndexPhase::Complete)
}

/// Gives `instance` the summary of its stored history.
pub(super) async fn summarize(
    snapshot: &dyn Snapshot,
    keys: &Keys,
    instance: &mut Instance,
) -> Result<(), StoreFault> {
    let mut events = Vec::new();
    history::for_each(snapshot, keys, |event| events.push(event)).await?;
    instance.summarize(&events);
    Ok(())
}
