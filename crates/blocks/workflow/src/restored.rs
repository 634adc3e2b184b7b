//! Instances that were running when a backup was taken. A restore suspends them with a tag, and their time stands still until they are
//! resumed. Otherwise their timeouts would undo what may have succeeded since.

pub use crate::{time::moved, turn::moved_by};

use crate::{
    deprecated::SAGAS,
    error::WorkflowError,
    events::{decoded, time_of, unnumbered_event},
    extension::Extension,
    index::Indexed,
    names::EngineName,
    read::{current_record, stored_engines},
    record::{FAILED_IN_BACKUP, Instance, STOPPED_AT, WAS_RUNNING, listed},
    tables::{BY_STATUS, INBOX, INSTANCES, Keys, Message},
    turn::COMPLETED,
    vault::{Lack, without_keys},
    withheld,
    workflows::Workflows,
};
use outrigger_kernel::{StorageName, Wall};
use outrigger_keyspace::{Level, Snapshot, Space, StoreFault, Tx};
use outrigger_proto::workflows::{OrchestrationStatus, history_event::EventType};
use outrigger_server::recovery::{Ruling, RulingError, Unfinished};
use outrigger_work::{Scan, rewrite};

impl Instance {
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
    let kind = extension.map_or("workflow", |extension| extension.noun);
    let suspended = listed(OrchestrationStatus::Suspended).unwrap_or_default();
    let mut unfinished_work = Vec::new();
    for name in stored_engines(&*snapshot, &BY_STATUS, |key| key.0.into()).await? {
        let app = name.app();
        let is_wanted = match extension {
            Some(extension) => name == extension.engine_name(app),
            None => !name.is_extension(),
        };
        if !is_wanted {
            continue;
        }

        let mut rows =
            Scan::new(&*snapshot, &BY_STATUS, BY_STATUS.range(&(name.clone(), suspended)));
        let before = unfinished_work.len();
        while unfinished_work.len() - before < max
            && let Some(row) = rows.next().await?
        {
            let (.., id) = &row.key;
            let stopped = without_ruling(&*snapshot, &Keys::new(&name, id)).await?;
            let Some(instance) = stopped else { continue };
            let parent = waiting_parent(&*snapshot, &name, &instance).await?;
            let mut work =
                Unfinished::new(kind, app, id, instance.name, Wall(instance.created_us / 1_000));
            work.parent = parent.map(|(app, id)| (app.into(), id));
            work.was_paused = !instance.tags.contains_key(WAS_RUNNING);
            unfinished_work.push(work);
        }
    }
    Ok(unfinished_work)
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
        if time_of(&event) < stopped_us {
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

/// The app and the id of the parent of an `instance` of `engine`, unless that has ended.
async fn waiting_parent(
    snapshot: &dyn Snapshot,
    engine: &EngineName,
    instance: &Instance,
) -> Result<Option<(StorageName, String)>, StoreFault> {
    let Some(origin) = instance.origin(engine) else { return Ok(None) };
    let parent = origin.keys();
    let waits = current_record(snapshot, &parent).await?.is_some_and(|record| !record.has_ended());
    Ok(waits.then(|| (parent.engine.into_app(), parent.instance)))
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
            withheld::release(&engine.hub().space, &Keys::new(engine.name(), id)).await?;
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
    let snapshot =
        engine.hub().space.snapshot(Level::Linearizable).await.map_err(StoreFault::from)?;
    without_ruling(&*snapshot, &Keys::new(engine.name(), id)).await?.ok_or(RulingError::NotWaiting)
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
    let repair = |tx: &Tx, (engine, id): &(EngineName, String), mut instance: Instance| {
        let keys = Keys::new(engine, id);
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
    rewrite(
        space,
        &INSTANCES,
        |record| can_be_stopped(record) && record.updated_us / 1_000 > latest.0,
        repair,
    )
    .await
}

/// Stops the instances of all apps and extensions in a store that has just been restored, and cancels their batches.
pub(crate) async fn stop_all(space: &Space) -> Result<(), StoreFault> {
    let stop = |tx: &Tx, (engine, id): &(EngineName, String), mut instance: Instance| {
        let keys = Keys::new(engine, id);
        if !instance.has_ended() {
            // Its last change is later if the store's time has been set back.
            let at_us = instance.updated_us.max(space.now().0 * 1_000);
            instance.stop_clock(tx, &keys, at_us);
        } else if !engine.is_extension() {
            // A failed instance of an extension is never retried.
            instance.tag_as_failed(tx, &keys);
        }
    };
    crate::batch::cancel_restored(space).await?;

    let space = &without_keys(space);
    rewrite(space, &INSTANCES, |record| can_be_stopped(record) || record.has_failed(), stop)
        .await?;
    withheld::withhold(space).await
}

/// The stopped sagas, or else the stopped workflows in code.
///
/// # Errors
/// When the store cannot be read.
#[deprecated(note = "use `unfinished_of`")]
pub async fn unfinished(
    space: &Space,
    of_sagas: bool,
    max: usize,
) -> Result<Vec<Unfinished>, StoreFault> {
    unfinished_of(space, of_sagas.then_some(SAGAS), max).await
}
