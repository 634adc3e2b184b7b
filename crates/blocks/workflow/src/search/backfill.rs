//! Builds the search index from the records, in the background, whenever a release before 0.5 may have changed instances.
//!
//! Such a release keeps neither the index nor the summaries. While it runs, the registry shows it. That it has run in the absence of
//! this release, as after a rollback, shows in [`ALL_BY_TIME`]: a build deletes that row, and the earlier releases write it again.

use super::state::{BUILDING_SLOT, StoredState, summarize};
use crate::{
    client::{by_id, index_all},
    error::WorkflowError,
    hub::Hub,
    index::Terms,
    names::EngineName,
    tables::{ALL_BY_TIME, INSTANCES, IndexPhase, IndexState, Keys, SEARCH_INDEX, TERMS, put},
    transaction::commit,
    workflows::Workflows,
};
use futures_util::{FutureExt, future::join};
use outrigger_coordination::Registry;
use outrigger_keyspace::{Direction, Level, ReadError, StoreFault, Tx, Watch, Write};
use outrigger_server::registry::versions::shown;
use outrigger_work::{Limit, RETRY_DELAY, until_done};

/// The instances that one commit indexes.
const BATCH: Limit = Limit { rows: 64, bytes: 1 << 20 };

/// What follows a step.
enum Then {
    Continue,
    /// Another process is building the index, and may die.
    Poll,
    Watch,
}

/// Keeps the index and the derived tags complete until the engine is closed.
pub(crate) async fn keep_index(workflows: Workflows) {
    let hub = workflows.hub();
    let world = hub.world();
    let prefix = (hub.engine.clone(),);
    let keeping = async {
        let ranges = [Registry::range(), ALL_BY_TIME.range(&prefix), SEARCH_INDEX.range(&prefix)];
        let mut changes = ranges.map(|range| hub.space.watch(range));
        loop {
            let began = world.mono();
            match until_done(&**world, &hub.engine, || Box::pin(step(hub))).await {
                // It leaves half of the time to the app's work.
                Then::Continue => world.sleep(world.mono().since(began)).await,
                Then::Poll => world.sleep(RETRY_DELAY).await,
                Then::Watch => Watch::any(&mut changes).await,
            }
        }
    };

    hub.until_stopped(join(keeping, workflows.keep_tags()).map(drop)).await;
}

async fn step(hub: &Hub) -> Result<Then, WorkflowError> {
    let stored =
        StoredState::read(&*hub.space.snapshot(Level::Linearizable).await?, &hub.engine).await?;
    let phase = stored.state.phase();
    if hub.has_stores().await? {
        // The first store is added only if no instance lacks its rows, and an earlier release cannot reach the stores.
        if phase != IndexPhase::Complete {
            let prefix = (hub.engine.clone(),);
            let state = IndexState { phase: IndexPhase::Complete.into(), after: None };
            let deletion = Write::Delete { key: ALL_BY_TIME.key(&prefix) };
            hub.space.write(vec![deletion, put(SEARCH_INDEX.key(&prefix), &state)]).await?;
        }
        return Ok(Then::Watch);
    }
    if phase == IndexPhase::Outdated {
        index_all(hub).await?;
    }

    if has_earlier_release(hub).await? {
        if phase != IndexPhase::Outdated {
            let key = SEARCH_INDEX.key(&(hub.engine.clone(),));
            hub.space.write(vec![put(key, &IndexState::default())]).await?;
        }
        return Ok(Then::Watch);
    }

    match phase {
        IndexPhase::Complete => return Ok(Then::Watch),
        IndexPhase::Outdated => begin(hub, stored.revision).await?,
        IndexPhase::Building if hub.ownership.slot(BUILDING_SLOT).is_none() => {
            return Ok(Then::Poll);
        }
        IndexPhase::Building => index_batch(hub, &stored).await?,
    }
    Ok(Then::Continue)
}

/// Whether a runtime of a release before 0.5 uses the store. That of any app can start and purge instances.
pub(crate) async fn has_earlier_release(hub: &Hub) -> Result<bool, StoreFault> {
    let processes = Registry::new(hub.space.clone()).processes().await;
    let processes = processes.map_err(|error| StoreFault::Unavailable(error.to_string()))?;
    // These releases cannot be told apart, and the earliest report no version.
    let earlier = shown("");
    Ok(processes.iter().any(|process| shown(&process.instance.version) == earlier))
}

async fn is_unchanged(tx: &Tx, engine: &EngineName, revision: u64) -> Result<bool, ReadError> {
    let row = tx.get_raw(&SEARCH_INDEX.key(&(engine.clone(),))).await?;
    Ok(row.map_or(0, |row| row.revision) == revision)
}

/// Empties the index, so that no row outlives an instance that an earlier release has purged.
async fn begin(hub: &Hub, revision: u64) -> Result<(), WorkflowError> {
    let prefix = &(hub.engine.clone(),);
    let body = async |tx: Tx| {
        if !is_unchanged(&tx, &hub.engine, revision).await? {
            return Ok(());
        }
        let first = tx.scan(&INSTANCES.range(prefix), 1, Direction::Forward).await?;
        let phase =
            if first.entries.is_empty() { IndexPhase::Complete } else { IndexPhase::Building };
        tx.write(Write::DeleteRange { range: TERMS.range(prefix) });
        tx.delete(&ALL_BY_TIME, prefix);
        tx.put(&SEARCH_INDEX, prefix, &IndexState { phase: phase.into(), after: None }, None);
        Ok(())
    };
    commit(&hub.space, body).await
}

/// Indexes the next instances, and stores how far that has come.
async fn index_batch(hub: &Hub, stored: &StoredState) -> Result<(), WorkflowError> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let (mut batch, has_more) =
        by_id(&*snapshot, &hub.engine, stored.state.after.as_deref(), BATCH).await?;
    drop(snapshot);
    for (id, instance) in batch.iter_mut().filter(|(_, instance)| instance.lacks_summary()) {
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        summarize(&*snapshot, &Keys::new(&hub.engine, id), instance).await?;
    }

    let after = if has_more { batch.last().map(|(id, _)| id.clone()) } else { None };
    let phase = if after.is_some() { IndexPhase::Building } else { IndexPhase::Complete };
    let state = IndexState { phase: phase.into(), after };
    let body = async |tx: Tx| {
        tx.relaxed();
        if !is_unchanged(&tx, &hub.engine, stored.revision).await? {
            return Ok(());
        }

        for (id, read) in &batch {
            let keys = Keys::new(&hub.engine, id);
            let Some((mut instance, _)) = tx.get(&INSTANCES, &keys.pair()).await? else { continue };
            if instance.lacks_summary() {
                if (&instance.run, instance.events) != (&read.run, read.events) {
                    // Its history has grown since it was read. The batch is repeated.
                    return Ok(());
                }
                let before = instance.indexed();
                instance.summary.clone_from(&read.summary);
                tx.write(put(keys.record.clone(), &instance));
                // A change without the summary has indexed what the record alone tells.
                let outdated = keys.index_writes(Some(before), Some(instance.indexed()));
                outdated.into_iter().for_each(|write| tx.write(write));
            }
            let rows = Terms::default().writes_to(&Terms::of(&instance), &keys);
            rows.into_iter().for_each(|write| tx.write(write));
        }
        tx.put(&SEARCH_INDEX, &(hub.engine.clone(),), &state, None);
        Ok(())
    };
    commit(&hub.space, body).await
}
