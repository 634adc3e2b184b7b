//! Instances that were running when a backup was taken. A restore suspends them with a tag, and their time stands still until they are
//! resumed. Otherwise their timeouts would undo what may have succeeded since.

use crate::{
    Extension, WorkflowBlock, WorkflowError, Workflows,
    extension::owner_of,
    history::decoded,
    read::current_record,
    tables::{BY_STATUS, INBOX, INSTANCES, Indexed, Instance, Keys, Message, PURGE_TIMER, listed},
    time::micros,
    turn::{Turn, unnumbered_event},
    vault::{Lack, without_keys},
    withheld,
};
use outrigger_kernel::{BoxFuture, Wall};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault, Tx};
use outrigger_proto::workflows::{
    ExecutionResumedEvent, HistoryEvent, OrchestrationStatus, history_event::EventType,
};
use outrigger_server::{
    FromStore,
    problems::stored_apps,
    recovery::{Recovery, Ruling, RulingError, Unfinished},
};
use outrigger_work::{Scan, rewrite};

#[expect(deprecated, reason = "it was released here")]
pub use crate::deprecated::unfinished;

/// The tag. Its value is the time at which the instance's clock has stopped, in microseconds.
const STOPPED_AT: &str = "outrigger.restored";
/// The tag of a stopped instance that was running, so that its history has no suspension yet.
const WAS_RUNNING: &str = "outrigger.restored.running";
/// The tag of a workflow that was failed in the backup. It may have been retried since, and its later steps would run twice.
const FAILED_IN_BACKUP: &str = "outrigger.restored.failed";
/// The reason of a resumption that moves the timers, before the number of microseconds. It is parsed from stored histories.
const MOVED_BY: &str = "its timers are moved by microseconds: ";
/// The output of a termination by which an operator completes a stopped instance.
pub(crate) const COMPLETED: &str = "\"completed by an operator after a restore\"";
/// A timer from the year 9000 on stands for never.
const NEVER_US: u64 = 221_845_392_000_000_000;

/// By how many microseconds a resumption has moved the timers of its instance, if it has.
#[must_use]
pub fn moved_by(resumption: &ExecutionResumedEvent) -> Option<i64> {
    resumption.input.as_ref()?.strip_prefix(MOVED_BY)?.parse().ok()
}

/// A time of that instance afterwards.
#[must_use]
pub fn moved(time_us: u64, by_us: i64) -> u64 {
    if time_us >= NEVER_US { time_us } else { time_us.saturating_add_signed(by_us) }
}

impl Instance {
    /// Whether it waits for an operator after a restore.
    pub(crate) fn is_stopped(&self) -> bool {
        self.is_suspended && self.tags.contains_key(STOPPED_AT) && !self.has_ended()
    }

    /// Whether a restore has brought it back as failed.
    pub(crate) fn has_failed_in_backup(&self) -> bool {
        self.tags.contains_key(FAILED_IN_BACKUP)
    }

    /// Ends that, for an instance that goes on or is a copy.
    pub(crate) fn forget_backup(&mut self) {
        self.tags.remove(FAILED_IN_BACKUP);
    }

    /// The suspension that its history lacks. SDKs fail a workflow that is resumed without one.
    pub(crate) fn take_suspension(&mut self, now_us: u64) -> Option<HistoryEvent> {
        self.tags.remove(WAS_RUNNING)?;
        Some(unnumbered_event(now_us, EventType::ExecutionSuspended(Default::default())))
    }

    fn stop_clock(&mut self, tx: &Tx, keys: &Keys, at_us: u64) {
        let before = self.indexed();
        if !std::mem::replace(&mut self.is_suspended, true) {
            self.tags.insert(WAS_RUNNING.to_owned(), String::new());
        }
        self.tags.insert(STOPPED_AT.to_owned(), at_us.to_string());
        self.store(tx, keys, before);
    }

    fn tag_as_failed(&mut self, tx: &Tx, keys: &Keys) {
        let before = self.indexed();
        self.tags.insert(FAILED_IN_BACKUP.to_owned(), true.to_string());
        self.store(tx, keys, before);
    }

    fn store(&self, tx: &Tx, keys: &Keys, before: Indexed) {
        tx.put(&INSTANCES, &keys.pair(), self, None);
        keys.index_writes(Some(before), Some(self.indexed()))
            .into_iter()
            .for_each(|write| tx.write(write));
    }
}

impl Turn {
    /// If this turn resumes a stopped instance, gives its timers the time that they had left.
    pub(crate) fn restart_clock(mut self, now_us: u64) -> Self {
        let stopped_at = self.record.tags.remove(STOPPED_AT).and_then(|it| it.parse().ok());
        let event = self.events.last_mut().and_then(|it| it.event_type.as_mut());
        if let (Some(stopped_us), Some(EventType::ExecutionResumed(resumption))) =
            (stopped_at, event)
        {
            let by_us = now_us.cast_signed().saturating_sub_unsigned(stopped_us);
            resumption.input = Some(format!("{MOVED_BY}{by_us}"));
            for timer in self.record.timers.iter_mut().filter(|it| it.number < PURGE_TIMER) {
                self.cleared.push(*timer);
                timer.due_us = moved(timer.due_us, by_us);
                self.timers.push(*timer);
            }
        }
        self
    }
}

/// The stopped instances of `extension`, or else the stopped workflows in code; `max` at most for each app.
///
/// # Errors
/// When the store cannot be read.
pub async fn unfinished_of(
    space: &Space,
    extension: Option<Extension>,
    max: usize,
) -> Result<Vec<Unfinished>, StoreFault> {
    let snapshot = without_keys(space).snapshot(Level::Linearizable).await?;
    let kind = extension.map_or("workflow", |it| it.noun);
    let suspended = listed(OrchestrationStatus::Suspended).unwrap_or_default();
    let mut found = Vec::new();
    for name in stored_apps(&*snapshot, &BY_STATUS, |key| key.0).await? {
        let app = owner_of(&name);
        if name != extension.map_or_else(|| app.to_owned(), |it| it.stored_name(app)) {
            continue;
        }
        let mut rows =
            Scan::new(&*snapshot, &BY_STATUS, BY_STATUS.range(&(name.clone(), suspended)));
        let before = found.len();
        while found.len() - before < max
            && let Some(row) = rows.next().await?
        {
            let (.., id) = &row.key;
            let stopped = without_ruling(&*snapshot, &Keys::new(&name, id)).await?;
            let Some(instance) = stopped else { continue };
            let parent = waiting_parent(&*snapshot, &name, &instance).await?;
            let mut work =
                Unfinished::new(kind, app, id, instance.name, Wall(instance.created_us / 1_000));
            work.parent = parent;
            work.was_paused = !instance.tags.contains_key(WAS_RUNNING);
            found.push(work);
        }
    }
    Ok(found)
}

/// The record of an instance that is stopped and has no ruling yet.
///
/// A ruling on an encrypted instance stays in its inbox until a runtime with the key applies it.
async fn without_ruling(
    snapshot: &dyn Snapshot,
    keys: &Keys,
) -> Result<Option<Instance>, StoreFault> {
    let Some(instance) = current_record(snapshot, keys).await?.filter(Instance::is_stopped) else {
        return Ok(None);
    };
    let stopped_us = instance.tags.get(STOPPED_AT).and_then(|us| us.parse().ok()).unwrap_or(0);
    let mut inbox = Scan::new(snapshot, &INBOX, keys.inbox());
    while let Some(row) = inbox.next().await? {
        let event = decoded(&row.value.event)?;
        // That message is from the backup.
        if event.timestamp.as_ref().map_or(0, micros) < stopped_us {
            continue;
        }
        if let Some(EventType::ExecutionResumed(_) | EventType::ExecutionTerminated(_)) =
            event.event_type
            && row.value.first_run == instance.first_run
        {
            return Ok(None);
        }
    }
    Ok(Some(instance))
}

/// The app and the id of the parent of an `instance` of `app`, unless that has ended.
async fn waiting_parent(
    snapshot: &dyn Snapshot,
    app: &str,
    instance: &Instance,
) -> Result<Option<(String, String)>, StoreFault> {
    let Some(parent) = &instance.parent else { return Ok(None) };
    let app = parent.app_id.as_deref().unwrap_or(app);
    let id = parent.workflow_instance.clone().unwrap_or_default().instance_id;
    let waits =
        current_record(snapshot, &Keys::new(app, &id)).await?.is_some_and(|it| !it.has_ended());
    Ok(waits.then(|| (owner_of(app).to_owned(), id)))
}

/// Applies a ruling to the stopped instance `id` of `engine`.
///
/// # Errors
/// See [`RulingError`].
pub async fn rule(engine: &Workflows, id: &str, ruling: Ruling) -> Result<(), RulingError> {
    stopped(engine, id).await?;
    match ruling {
        Ruling::Resume => {
            // The instance's owner does this too, unless it is of a release before 0.4.
            withheld::release(&engine.0.space, &Keys::new(engine.app(), id)).await?;
            Ok(engine.resume(id, None).await?)
        }
        Ruling::Complete => Ok(engine.terminate(id, Some(COMPLETED.to_owned()), false).await?),
        Ruling::Undo => Err(RulingError::Refused(
            "only its own code can undo a workflow: resume or complete it, or use `outrigger workflow terminate`",
        )),
    }
}

/// The record of the instance `id`.
///
/// # Errors
/// If it is not stopped.
pub async fn stopped(engine: &Workflows, id: &str) -> Result<Instance, RulingError> {
    let snapshot = engine.0.space.snapshot(Level::Linearizable).await.map_err(StoreFault::from)?;
    without_ruling(&*snapshot, &Keys::new(engine.app(), id)).await?.ok_or(RulingError::NotWaiting)
}

impl From<WorkflowError> for RulingError {
    fn from(error: WorkflowError) -> Self {
        match error {
            WorkflowError::Store(fault) if Lack::of(&fault) == Some(Lack::Key) => Self::Refused(
                "its history is encrypted: use `outrigger saga cancel` at a runtime of its app, and then resume it",
            ),
            WorkflowError::Store(fault) => fault.into(),
            // The instance has ended or is gone.
            _ => Self::NotWaiting,
        }
    }
}

/// One that is paused counts too: it may have been resumed and completed after the backup.
fn can_be_stopped(instance: &Instance) -> bool {
    !instance.has_ended() && !instance.is_stopped()
}

/// Moves the timers of the instances that have last changed after `latest`, as if that had been now.
pub(crate) async fn repair_times(space: &Space, latest: Wall) -> Result<u64, StoreFault> {
    let repair = |tx: &Tx, (app, id): &(String, String), mut instance: Instance| {
        let keys = Keys::new(app, id);
        let is_paused = instance.is_suspended;
        instance.stop_clock(tx, &keys, instance.updated_us);
        if is_paused {
            // Its timers move when somebody resumes it.
            return;
        }
        let resumption = unnumbered_event(
            space.now().0 * 1_000,
            EventType::ExecutionResumed(Default::default()),
        );
        let message = keys.enqueue_writes(&Message::new(&resumption, &instance.run));
        message.into_iter().chain([keys.notice_write()]).for_each(|write| tx.write(write));
    };
    let space = &without_keys(space);
    rewrite(space, &INSTANCES, |it| can_be_stopped(it) && it.updated_us / 1_000 > latest.0, repair)
        .await
}

impl Recovery for WorkflowBlock {
    /// This includes the instances of extensions.
    fn suspend<'a>(&self, space: &'a Space) -> BoxFuture<'a, Result<(), StoreFault>> {
        let stop = |tx: &Tx, (app, id): &(String, String), mut instance: Instance| {
            let keys = Keys::new(app, id);
            if !instance.has_ended() {
                // Its last change is later if the store's time has been set back.
                let at_us = instance.updated_us.max(space.now().0 * 1_000);
                instance.stop_clock(tx, &keys, at_us);
            } else if owner_of(app) == app {
                // A failed instance of an extension is never retried.
                instance.tag_as_failed(tx, &keys);
            }
        };
        Box::pin(async move {
            crate::batch::cancel_restored(space).await?;
            let space = &without_keys(space);
            rewrite(space, &INSTANCES, |it| can_be_stopped(it) || it.has_failed(), stop).await?;
            withheld::withhold(space).await
        })
    }

    fn unfinished<'a>(&self, space: &'a Space, max: usize) -> FromStore<'a, Unfinished> {
        Box::pin(unfinished_of(space, None, max))
    }

    fn rule<'a>(
        &self,
        space: &'a Space,
        work: &'a Unfinished,
        ruling: Ruling,
    ) -> BoxFuture<'a, Result<(), RulingError>> {
        Box::pin(
            async move { rule(&Workflows::new(space.clone(), &work.app), &work.id, ruling).await },
        )
    }
}
