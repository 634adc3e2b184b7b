//! Drives one batch, a page of instances at a time.
//!
//! ```text
//!   select a page --> commit: cursor, page, messages --> act on the page --> commit: counts --> rest
//! ```
//!
//! Both commits depend on the slot's fence, and on the batch's row being as it was read. The cursor only moves forward, so an instance is
//! taken once. Its message is part of the commit that takes it, so it is sent once. All that follows [can be repeated](super::actions),
//! and is repeated by the next owner if it finds a page that is not counted.

use super::{
    actions::{self, Actions},
    pace,
    selection::{Selected, Selection},
    tables::{Outcome, PLANS, PROGRESS, Plan, Progress, State, Target, Verb},
};
use crate::{
    error::WorkflowError,
    names::EngineName,
    tables::{BATCH_DATA, Keys},
    transaction::transact,
    vault::Lack,
    workflows::Workflows,
};
use futures_util::{StreamExt, stream};
use outrigger_kernel::StorageName;
use outrigger_keyspace::{Level, Stamp, StoreFault, TransactError, Tx, Write};
use outrigger_work::{RETRY_DELAY, Slot};
use std::sync::{
    Arc,
    atomic::{AtomicU32, Ordering},
};

/// How many instances of a page are acted on at a time: enough to share the disk's syncs, and few enough for relatives that conflict.
const AT_ONCE: usize = 32;

pub(super) struct Drive<'a> {
    /// The workflows of the batch's app, as its client sees them.
    workflows: Workflows,
    key: (EngineName, String),
    plan: Plan,
    slot: &'a Slot,
}

/// The row of the batch, and the revision of the commit that has written it.
struct StoredProgress {
    progress: Progress,
    revision: u64,
}

/// Whether a later attempt may succeed. A key or an archived history that one instance lacks may never come.
fn is_transient(error: &WorkflowError) -> bool {
    let WorkflowError::Store(fault) = error else { return false };
    (fault.is_transient() || matches!(fault, StoreFault::Full(_))) && Lack::of(fault).is_none()
}

impl<'a> Drive<'a> {
    pub(super) fn new(
        own: &Workflows,
        key: (EngineName, String),
        plan: Plan,
        slot: &'a Slot,
    ) -> Self {
        let workflows = own.for_client(&StorageName::from_text(&plan.client));
        for extension in own.extensions() {
            if plan.extensions.iter().any(|name| name == extension.name) {
                workflows.extension(*extension).expect_instances();
            }
        }
        Self { workflows, key, plan, slot }
    }

    /// Runs the batch to its end, and returns its key. `running` is the number of the app's batches.
    pub(super) async fn run(mut self, running: &AtomicU32) -> (EngineName, String) {
        let mut is_failing = false;
        while !self.slot.draining.is_cancelled() {
            match Box::pin(self.step(running)).await {
                Ok(true) => is_failing = false,
                Ok(false) => break,
                Err(error) => {
                    if !std::mem::replace(&mut is_failing, true) {
                        let (engine, batch) = &self.key;
                        tracing::warn!(app = engine.as_str(), batch, %error, "the store failed for a batch; retrying");
                    }
                    self.workflows.hub().world().sleep(RETRY_DELAY).await;
                }
            }
        }
        self.key
    }

    /// Works off one page. Returns whether the batch goes on.
    async fn step(&mut self, running: &AtomicU32) -> Result<bool, WorkflowError> {
        let hub = Arc::clone(self.workflows.hub());
        let began = hub.world().mono();
        let Some(mut stored) = self.read().await?.filter(|stored| !stored.progress.has_ended())
        else {
            // The plan has usually gone with the end. If it has not, it must not start this again and again.
            hub.space.write(vec![Write::Delete { key: PLANS.key(&self.key) }]).await?;
            return Ok(false);
        };

        if stored.progress.page.is_empty() {
            let messages = self.take_page(&mut stored.progress).await?;
            if !self.save(&mut stored, &messages).await? {
                return Ok(true);
            }
        }

        let page = std::mem::take(&mut stored.progress.page);
        if !page.is_empty() {
            self.act(&page, &mut stored).await?;
            if !self.save(&mut stored, &[]).await? {
                return Ok(true);
            }
        }
        if stored.progress.has_ended() {
            return Ok(false);
        }

        let keys = |target: &Target| {
            Some(Keys::new(actions::engine_of(&self.workflows, target)?.name(), &target.id))
        };
        let page = page.iter().filter_map(keys).collect();
        let running = running.load(Ordering::Relaxed);
        pace::after_page(&self.workflows, &self.plan, began, page, running).await?;
        Ok(true)
    }

    /// Reads the batch's row, and completes its plan with the data.
    async fn read(&mut self) -> Result<Option<StoredProgress>, StoreFault> {
        let snapshot = self.workflows.hub().space.snapshot(Level::Linearizable).await?;
        let Some(value) = snapshot.get(&PROGRESS.key(&self.key)).await? else { return Ok(None) };
        if self.plan.data.is_none()
            && let Some(data) = snapshot.get(&BATCH_DATA.key(&self.key)).await?
        {
            self.plan.data = Some(BATCH_DATA.decode(data.bytes)?);
        }
        Ok(Some(StoredProgress {
            revision: value.revision,
            progress: PROGRESS.decode(value.bytes)?,
        }))
    }

    fn actions(&self) -> Actions<'_> {
        Actions { workflows: &self.workflows, plan: &self.plan, batch: &self.key.1 }
    }

    /// Moves the cursor over the next instances. Returns the writes that send them their messages, the message of each first and in order.
    async fn take_page(&self, progress: &mut Progress) -> Result<Vec<Write>, WorkflowError> {
        let selecting = async {
            let selection = Selection::of(&self.plan)?;
            let size = pace::page_size(&self.plan);
            selection.page(&self.workflows, progress.cursor.as_deref(), size).await
        };
        let (page, next) = match selecting.await {
            Ok(found) => found,
            Err(error) if is_transient(&error) => return Err(error),
            Err(error) => {
                progress.cancel(format!("its instances cannot be selected: {error}"));
                return Ok(Vec::new());
            }
        };
        progress.is_exhausted = next.is_none();
        progress.cursor = next;

        let mut messages = Vec::new();
        let mut notices = Vec::new();
        for Selected { engine, id, instance } in page {
            match self.actions().admit(engine, &id, instance.as_ref()).await {
                Ok(Some(instance)) => {
                    let keys = Keys::new(engine.name(), &id);
                    if let Some(message) = self.actions().message(instance) {
                        messages.extend(keys.enqueue_writes_in(instance.lane(), &message));
                        notices.push(keys.notice_write());
                    }
                    let extension =
                        engine.hub().extension().map_or("", |extension| extension.name).to_owned();
                    let first_run = instance.first_run.clone();
                    progress.page.push(Target { extension, id, first_run });
                }
                Ok(None) => progress.count(&id, Outcome::Skipped),
                Err(error) if is_transient(&error) => return Err(error),
                Err(error) => progress.count(&id, Outcome::Failed(error.to_string())),
            }
        }
        messages.append(&mut notices);
        Ok(messages)
    }

    /// Completes the action for each instance of the page, and counts them.
    async fn act(&self, page: &[Target], stored: &mut StoredProgress) -> Result<(), WorkflowError> {
        let actions = self.actions();
        let revision = stored.revision;
        let mut acting = Vec::new();
        for (target, index) in page.iter().zip(0..) {
            acting.push(Box::pin(actions.complete(target, Stamp { revision, index })));
        }
        let results: Vec<_> = stream::iter(acting).buffered(AT_ONCE).collect().await;

        // A batch that is being cancelled does not wait for the store to get better.
        let tries_again = stored.progress.state() == State::Running;
        for (target, result) in page.iter().zip(results) {
            let outcome = match result {
                Ok(outcome) => outcome,
                Err(error) if tries_again && is_transient(&error) => return Err(error),
                Err(error) => Outcome::Failed(error.to_string()),
            };
            stored.progress.count(&target.id, outcome);
        }
        Ok(())
    }

    /// Commits the batch's row together with `messages`. Returns `false`, and writes nothing, if somebody else has changed the row.
    async fn save(
        &self,
        stored: &mut StoredProgress,
        messages: &[Write],
    ) -> Result<bool, WorkflowError> {
        let hub = self.workflows.hub();
        stored.progress.end_if_over(hub.now_us());
        let StoredProgress { progress, revision } = &*stored;
        let body = |tx: Tx| async move {
            if !self.slot.fence.holds(&tx).await? {
                self.slot.draining.cancel();
                return Ok(false);
            }
            let current = tx.get_raw(&PROGRESS.key(&self.key)).await?;
            if current.is_none_or(|row| row.revision != *revision) {
                return Ok(false);
            }

            // A purge is how a full store gets room, and any batch has to be able to end there.
            if self.plan.verb() == Verb::Purge || progress.page.is_empty() {
                tx.making_room();
            }
            messages.iter().for_each(|write| tx.write(write.clone()));
            progress.store(&tx, &self.key);
            Ok::<_, TransactError<WorkflowError>>(true)
        };

        let (is_saved, committed) = transact(&hub.space, body).await?;
        stored.revision = committed.revision;
        Ok(is_saved)
    }
}
