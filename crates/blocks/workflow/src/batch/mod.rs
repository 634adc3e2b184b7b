//! Batches: one action on many instances, as a job in the store.
//!
//! Any process of the app runs a batch, under a fence, and goes on where another has stopped. Each instance gets the action once.
//! Instances that are created after the batch has begun are left alone.
//!
//! | file | what |
//! |---|---|
//! | `mod.rs` | starting, reading and cancelling batches; restores and erasure |
//! | `tables.rs`, `error.rs` | the stored rows; why a request fails |
//! | `selection.rs` | the instances of a batch |
//! | `owner.rs` | which process runs the batches |
//! | `drive.rs` | the pages of one batch, and why a crash repeats nothing |
//! | `actions.rs` | what happens to one instance |
//! | `pace.rs` | how a batch yields to other work |

mod actions;
mod drive;
mod error;
mod owner;
mod pace;
mod selection;
mod tables;

pub(crate) use error::BatchError;
pub(crate) use owner::RunsBatches;
pub(crate) use tables::{Plan, Progress, State, Verb};

use crate::{
    hub::{Action, Subject},
    names::{EngineName, check_id},
    search::Count,
    tables::BATCH_DATA,
    transaction::transact,
    workflows::Workflows,
};
use error::RUNNING_MAX;
use outrigger_keyspace::{Direction, KeyRange, Level, Space, StoreFault, TransactError, Tx};
use outrigger_server::quotes::{self, ERASED};
use outrigger_work::{Limit, Scan, idempotency::Receipt, rewrite};
use selection::{LeftOut, Selection};
use tables::{PLANS, PROGRESS};

/// Why a restore cancels a batch.
const RESTORED: &str =
    "the store was restored from a backup, and the batch may have gone on after that was taken";

/// A request to start a batch.
pub(crate) struct NewBatch {
    /// From [`Workflows::new_batch_id`].
    pub(crate) id: String,
    /// From [`Workflows::new_plan`].
    pub(crate) plan: Plan,
    /// The selection, for people.
    pub(crate) selection: String,
}

impl Workflows {
    /// The plan of a batch of this client that begins now. It lacks its selection.
    pub(crate) fn new_plan(&self, verb: Verb) -> Plan {
        let engines = self.engines_in_use();
        let extensions = engines.iter().filter_map(|engine| engine.hub().extension());
        Plan {
            verb: verb.into(),
            as_of_us: self.hub().now_us(),
            client: self.hub().client.clone().into(),
            extensions: extensions.map(|extension| extension.name.to_owned()).collect(),
            ..Plan::default()
        }
    }

    /// Ids sort by the time at which they are made.
    pub(crate) fn new_batch_id(&self) -> String {
        let world = self.hub().world();
        format!("{:013x}{:05x}", world.wall_us(), world.random() & 0xf_ffff)
    }

    /// How many instances a batch with this plan would take.
    pub(crate) async fn count_for(&self, plan: &Plan) -> Result<(Count, LeftOut), BatchError> {
        let selection = Selection::of(plan)?;
        if plan.ids.is_empty() {
            return Ok((selection.count(self).await?, LeftOut::new()));
        }
        Ok(selection.count_named(self).await?)
    }

    /// Stores a batch, and `receipt` in the same commit. A process of the app then runs it.
    pub(crate) async fn start_batch(
        &self,
        new: NewBatch,
        receipt: Option<&Receipt>,
    ) -> Result<(), BatchError> {
        let NewBatch { id, mut plan, selection } = new;
        let hub = self.hub();
        let selected = Selection::of(&plan)?;
        selected.authorize(self).await?;
        let count = selected.count(self).await?;
        if count.instances == 0 && count.is_complete {
            return Err(BatchError::NoMatch(plan.verb()));
        }

        let progress = &Progress {
            verb: plan.verb,
            selection,
            started_by: plan.started_by.clone(),
            created_us: hub.now_us(),
            total: count.instances,
            is_total_partial: !count.is_complete,
            ..Progress::default()
        };

        let key = &(hub.engine.clone(), id);
        let data = &plan.data.take();
        let plan = &plan;
        let body = |tx: Tx| async move {
            let running = PLANS.range(&(hub.engine.clone(),));
            let running = tx.scan(&running, RUNNING_MAX, Direction::Forward).await?;
            if running.more || running.entries.len() >= RUNNING_MAX {
                return Err(TransactError::Refused(BatchError::TooMany));
            }
            if let Some(receipt) = receipt
                && !receipt.add_to(&tx).await?
            {
                // The caller responds as it did to the earlier request with that key.
                return Ok(());
            }

            // A full store refuses this, even for a purge: no process could take the slot there, so the batch would only wait.
            tx.put(&PLANS, key, plan, None);
            if let Some(data) = data {
                tx.put(&BATCH_DATA, key, data, None);
            }
            progress.store(&tx, key);
            Ok(())
        };
        transact(&hub.space, body).await.map(drop)
    }

    /// The progress of a batch.
    pub(crate) async fn get_batch(&self, id: &str) -> Result<Progress, BatchError> {
        self.hub().access.authorize(Action::Get, Subject::All).await?;
        self.read_batch(id).await
    }

    /// The same without a check of the access policy.
    pub(crate) async fn read_batch(&self, id: &str) -> Result<Progress, BatchError> {
        let key = &self.batch_key(id)?;
        let body = |tx: Tx| async move { existing(&tx, key).await };
        Ok(transact(&self.hub().space, body).await?.0)
    }

    /// Up to `max` batches that are older than `after`, the newest first, and whether there are more.
    pub(crate) async fn batches(
        &self,
        after: Option<&str>,
        max: usize,
    ) -> Result<(Vec<(String, Progress)>, bool), BatchError> {
        let hub = self.hub();
        hub.access.authorize(Action::Get, Subject::All).await?;
        let all = PROGRESS.range(&(hub.engine.clone(),));
        let range = match after {
            Some(id) => KeyRange::new(all.start, PROGRESS.key(&self.batch_key(id)?)),
            None => all,
        };
        let snapshot = hub.space.snapshot(Level::Linearizable).await.map_err(StoreFault::from)?;
        let limit = Limit { rows: max, bytes: 1 << 20 };
        let mut scan = Scan::new(&*snapshot, &PROGRESS, range).backward().limit(limit);
        let rows = scan.rows().await?;
        Ok((rows.into_iter().map(|row| (row.key.1, row.value)).collect(), scan.has_more()))
    }

    /// Has a batch take no further instances. It ends as soon as those in progress are counted.
    pub(crate) async fn cancel_batch(&self, id: &str) -> Result<Progress, BatchError> {
        let hub = self.hub();
        let key = &self.batch_key(id)?;
        let body = |tx: Tx| async move {
            let plan = tx.get(&PLANS, key).await?.map(|(plan, _)| plan);
            // An app may always stop what it has started.
            if plan.as_ref().is_none_or(|plan| plan.client != hub.client.as_str()) {
                let action = plan.map_or(Action::Get, |plan| plan.verb().action());
                let allowed = hub.access.authorize(action, Subject::All).await;
                allowed.map_err(|denied| TransactError::Refused(denied.into()))?;
            }

            let mut progress = existing(&tx, key).await?;
            if progress.state() == State::Running {
                progress.cancel(String::new());
                progress.end_if_over(hub.now_us());
                tx.making_room();
                progress.store(&tx, key);
            }
            Ok(progress)
        };
        Ok(transact(&hub.space, body).await?.0)
    }

    fn batch_key(&self, id: &str) -> Result<(EngineName, String), BatchError> {
        check_id(id).map_err(|_| BatchError::NotFound(id.to_owned()))?;
        Ok((self.hub().engine.clone(), id.to_owned()))
    }
}

async fn existing(
    tx: &Tx,
    key: &(EngineName, String),
) -> Result<Progress, TransactError<BatchError>> {
    match tx.get(&PROGRESS, key).await? {
        Some((progress, _)) => Ok(progress),
        None => Err(TransactError::Refused(BatchError::NotFound(key.1.clone()))),
    }
}

/// Cancels the batches of all apps in a store that has just been restored.
pub(crate) async fn cancel_restored(space: &Space) -> Result<(), StoreFault> {
    let cancel = |tx: &Tx, key: &(EngineName, String), mut progress: Progress| {
        progress.page.clear();
        progress.is_exhausted = false;
        progress.cancel(RESTORED.to_owned());
        progress.end_if_over(space.now().0 * 1_000);
        progress.store(tx, key);
    };
    rewrite(space, &PROGRESS, |progress| !progress.has_ended(), cancel).await.map(drop)
}

/// Erases the [quotes] of all batches: their filters, and the ids and messages of their errors.
pub(crate) async fn erase_quotes(space: &Space) -> Result<(), StoreFault> {
    let erase = |_: &(EngineName, String), progress: &mut Progress| {
        ERASED.clone_into(&mut progress.selection);
        progress.errors.clear();
    };
    quotes::erase_in(space, &PROGRESS, PROGRESS.range(&()), erase, |_, _| None).await
}
