//! Builds the search index from the records, in the background, whenever a release before 0.5 may have changed instances.
//!
//! Such a release keeps neither the index nor the summaries. While it runs, the registry shows it. That it has run in the absence of
//! this release, as after a rollback, shows in [`ALL_BY_TIME`]: a build deletes that row, and the earlier releases write it again.

use super::{BUILDING_SLOT, Terms, summarize};
use crate::{
    WorkflowError, Workflows,
    hub::Hub,
    listing::{by_id, index_all},
    purge::commit,
    tables::{ALL_BY_TIME, INSTANCES, IndexPhase, IndexState, Keys, SEARCH_INDEX, TERMS, put},
};
use futures_util::{FutureExt, future::join};
use outrigger_coordination::Registry;
use outrigger_keyspace::{Direction, Level, ReadError, Snapshot, StoreFault, Tx, Watch, Write};
use outrigger_server::registry::versions::shown;
use outrigger_work::{Limit, RETRY_DELAY, until_done};
use std::sync::Arc;

/// The instances that one commit indexes.
const BATCH: Limit = Limit { rows: 64, bytes: 1 << 20 };

/// The state of the index of an app, and the revision of its row.
struct Found {
    state: IndexState,
    revision: u64,
}

impl Found {
    async fn read(snapshot: &dyn Snapshot, app: &str) -> Result<Self, StoreFault> {
        let app = (app.to_owned(),);
        let rows = snapshot.get_many(&[SEARCH_INDEX.key(&app), ALL_BY_TIME.key(&app)]).await?;
        let [row, of_earlier_release] = <[_; 2]>::try_from(rows).unwrap_or_default();
        let revision = row.as_ref().map_or(0, |it| it.revision);
        let state = match (row, of_earlier_release) {
            (Some(row), None) => SEARCH_INDEX.decode(row.bytes)?,
            _ => IndexState::default(),
        };
        Ok(Self { state, revision })
    }
}

/// Whether the index has exactly the rows of the instances of `app`.
pub(super) async fn is_complete(snapshot: &dyn Snapshot, app: &str) -> Result<bool, StoreFault> {
    Ok(Found::read(snapshot, app).await?.state.phase() == IndexPhase::Complete)
}

/// What follows a step.
enum Then {
    Continue,
    /// Another process is building the index, and may die.
    Poll,
    Watch,
}

/// Keeps the index and the derived tags complete until the engine is closed.
pub(crate) async fn keep_index(hub: Arc<Hub>) {
    let world = hub.world();
    let app = (hub.app.clone(),);
    let keeping = async {
        let ranges = [Registry::range(), ALL_BY_TIME.range(&app), SEARCH_INDEX.range(&app)];
        let mut changes = ranges.map(|range| hub.space.watch(range));
        loop {
            let began = world.mono();
            match until_done(&**world, &hub.app, || Box::pin(step(&hub))).await {
                // It leaves half of the time to the app's work.
                Then::Continue => world.sleep(world.mono().since(began)).await,
                Then::Poll => world.sleep(RETRY_DELAY).await,
                Then::Watch => Watch::any(&mut changes).await,
            }
        }
    };
    let workflows = Workflows(Arc::clone(&hub));
    hub.until_stopped(join(keeping, workflows.keep_tags()).map(drop)).await;
}

async fn step(hub: &Hub) -> Result<Then, WorkflowError> {
    let found = Found::read(&*hub.space.snapshot(Level::Linearizable).await?, &hub.app).await?;
    let phase = found.state.phase();
    if phase == IndexPhase::Outdated {
        index_all(hub).await?;
    }
    if has_earlier_release(hub).await? {
        if phase != IndexPhase::Outdated {
            let key = SEARCH_INDEX.key(&(hub.app.clone(),));
            hub.space.write(vec![put(key, &IndexState::default())]).await?;
        }
        return Ok(Then::Watch);
    }
    match phase {
        IndexPhase::Complete => return Ok(Then::Watch),
        IndexPhase::Outdated => begin(hub, found.revision).await?,
        IndexPhase::Building if hub.slot(BUILDING_SLOT).is_none() => return Ok(Then::Poll),
        IndexPhase::Building => index_batch(hub, &found).await?,
    }
    Ok(Then::Continue)
}

/// Whether a runtime of a release before 0.5 uses the store. That of any app can start and purge instances.
async fn has_earlier_release(hub: &Hub) -> Result<bool, StoreFault> {
    let processes = Registry::new(hub.space.clone()).processes().await;
    let processes = processes.map_err(|error| StoreFault::Unavailable(error.to_string()))?;
    // These releases cannot be told apart, and the earliest report no version.
    let earlier = shown("");
    Ok(processes.iter().any(|process| shown(&process.instance.version) == earlier))
}

async fn is_unchanged(tx: &Tx, app: &str, revision: u64) -> Result<bool, ReadError> {
    let row = tx.get_raw(&SEARCH_INDEX.key(&(app.to_owned(),))).await?;
    Ok(row.map_or(0, |it| it.revision) == revision)
}

/// Empties the index, so that no row outlives an instance that an earlier release has purged.
async fn begin(hub: &Hub, revision: u64) -> Result<(), WorkflowError> {
    let app = &(hub.app.clone(),);
    let body = async |tx: Tx| {
        if !is_unchanged(&tx, &hub.app, revision).await? {
            return Ok(());
        }
        let first = tx.scan(&INSTANCES.range(app), 1, Direction::Forward).await?;
        let phase =
            if first.entries.is_empty() { IndexPhase::Complete } else { IndexPhase::Building };
        tx.write(Write::DeleteRange { range: TERMS.range(app) });
        tx.delete(&ALL_BY_TIME, app);
        tx.put(&SEARCH_INDEX, app, &IndexState { phase: phase.into(), after: None }, None);
        Ok(())
    };
    commit(hub, body).await
}

/// Indexes the next instances, and stores how far that has come.
async fn index_batch(hub: &Hub, found: &Found) -> Result<(), WorkflowError> {
    let snapshot = hub.space.snapshot(Level::Linearizable).await?;
    let (mut batch, has_more) =
        by_id(&*snapshot, &hub.app, found.state.after.as_deref(), BATCH).await?;
    drop(snapshot);
    for (id, instance) in batch.iter_mut().filter(|(_, it)| it.lacks_summary()) {
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        summarize(&*snapshot, &Keys::new(&hub.app, id), instance).await?;
    }
    let after = batch.last().filter(|_| has_more).map(|(id, _)| id.clone());
    let phase = if after.is_some() { IndexPhase::Building } else { IndexPhase::Complete };
    let state = IndexState { phase: phase.into(), after };
    let body = async |tx: Tx| {
        tx.relaxed();
        if !is_unchanged(&tx, &hub.app, found.revision).await? {
            return Ok(());
        }
        for (id, read) in &batch {
            let keys = Keys::new(&hub.app, id);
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
        tx.put(&SEARCH_INDEX, &(hub.app.clone(),), &state, None);
        Ok(())
    };
    commit(hub, body).await
}
