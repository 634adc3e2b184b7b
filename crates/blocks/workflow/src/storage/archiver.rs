//! The task that archives finished instances and deletes discarded objects. One process of the app runs it.
//!
//! It finds its work by reading all records of the app, at long intervals. So a turn pays nothing for it, and it also finds the
//! instances that ended before archiving was switched on, or in a process without the settings.

use super::archive::archive_instance;
use crate::{
    error::WorkflowError,
    hub::{Action, Hub},
    record::Instance,
    tables::{DISCARDED, INSTANCES},
    vault::{Archive, ArchiveTask, Vault, VaultError},
    workflows::Workflows,
};
use futures_util::future::{join_all, try_join_all};
use outrigger_kernel::{Deadline, within};
use outrigger_keyspace::{KeyRange, Level, StoreFault, Write};
use outrigger_work::{Limit, Scan, Slot, Slots};
use std::time::Duration;

/// The name of the lock store that holds the group of the task.
const STORE: &str = "workflow-archive";
const PAGE: Limit = Limit { rows: 1_000, bytes: 1 << 20 };
/// How many objects are written or deleted at once.
const CONCURRENCY: usize = 8;
/// The pause between two passes is this share of `archiveAfter`, within these bounds.
const PASSES_PER_DELAY: u32 = 4;
const PAUSE_MIN: Duration = Duration::from_secs(1);
const PAUSE_MAX: Duration = Duration::from_hours(1);
/// It is also this many times as long as reading the records took.
const PAUSE_PER_READING: u32 = 20;
/// The pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(10);

/// Takes part while the app has an archive, until it drains.
pub(crate) async fn run(workflows: Workflows) {
    let hub = workflows.hub();
    let draining = &hub.ownership.draining;
    let vault = &hub.vault;
    while draining.run_until_cancelled(until_archive_is(vault, true)).await.is_some() {
        let stop = async {
            draining.run_until_cancelled(until_archive_is(vault, false)).await;
        };
        let task = |slot: Slot| {
            let working = slot.draining.run_until_cancelled_owned(work(workflows.clone()));
            async { working.await.unwrap_or(()) }
        };
        Slots::new(&hub.space, STORE, &vault.app, 1).run(stop, task).await;
    }
}

async fn work(workflows: Workflows) {
    let vault = &workflows.hub().vault;
    let _guard = TaskGuard(vault);
    tokio::join!(biased; Box::pin(keep_archiving(&workflows)), Box::pin(keep_deleting(vault)));
}

/// Forgets the failures when the task ends, since its next owner reports its own.
struct TaskGuard<'a>(&'a Vault);

impl Drop for TaskGuard<'_> {
    fn drop(&mut self) {
        self.0.bucket.forget_failures();
    }
}

async fn keep_archiving(workflows: &Workflows) {
    let vault = &workflows.hub().vault;
    let world = &**workflows.hub().world();
    let mut settings = vault.storage.subscribe();
    loop {
        let mut pause = PAUSE_MAX;
        if let Some(after) = vault.storage().archive.as_ref().and_then(|archive| archive.after) {
            let mut pass = Pass { after, archive: None, failure: None, reading: Duration::ZERO };
            let result = pass.run(workflows).await;
            pause = (after / PASSES_PER_DELAY).clamp(PAUSE_MIN, PAUSE_MAX);
            if result.is_err() {
                pause = RETRY_PAUSE;
            }
            pause = pause.max(pass.reading * PAUSE_PER_READING);
            vault.bucket.note(ArchiveTask::Archiving, result.err().or(pass.failure));
        }
        let _changed = within(world, Deadline::after(world, pause), settings.changed()).await;
    }
}

/// One look at all instances of the app.
struct Pass {
    after: Duration,
    /// Checked when the first instance is due.
    archive: Option<Archive>,
    /// Why an instance was left in the store, although the bucket works.
    failure: Option<StoreFault>,
    /// How long it took to read the records.
    reading: Duration,
}

impl Pass {
    async fn run(&mut self, workflows: &Workflows) -> Result<(), StoreFault> {
        for hub in workflows.engines().map(Workflows::hub) {
            let mut rest = Some(INSTANCES.range(&(hub.engine.clone(),)));
            while let Some(range) = rest {
                let began = hub.world().mono();
                let (due, next) = self.due(hub, range).await?;
                self.reading += hub.world().mono().since(began);
                for ids in due.chunks(CONCURRENCY) {
                    self.archive_all(hub, ids).await?;
                }
                rest = next;
            }
        }
        Ok(())
    }

    /// The ids to archive in the first page of `range`, and the range after that page.
    async fn due(
        &self,
        hub: &Hub,
        range: KeyRange,
    ) -> Result<(Vec<String>, Option<KeyRange>), StoreFault> {
        let snapshot = hub.space.snapshot(Level::Linearizable).await?;
        let mut scan = Scan::new(&*snapshot, &INSTANCES, range.clone()).limit(PAGE);
        let rows = scan.rows().await?;
        let rest = if scan.has_more() {
            rows.last().map(|row| range.after(&row.stored_key))
        } else {
            None
        };
        let now_us = hub.now_us();
        let is_due = |record: &Instance| {
            let age = Duration::from_micros(now_us.saturating_sub(record.ended_us));
            record.has_ended() && !record.is_archived() && age >= self.after
        };
        Ok((rows.into_iter().filter(|row| is_due(&row.value)).map(|row| row.key.1).collect(), rest))
    }

    async fn archive_all(&mut self, hub: &Hub, ids: &[String]) -> Result<(), StoreFault> {
        let archive = match self.archive.take() {
            Some(archive) => archive,
            None => hub.vault.bucket.checked_archive().await?,
        };
        let results =
            join_all(ids.iter().map(|id| Box::pin(archive_instance(hub, &archive, id)))).await;
        match results.into_iter().find_map(Result::err) {
            // The next instances check the bucket again. So a bucket that is down ends the pass, and one bad instance does not.
            Some(fault) => self.failure = Some(fault),
            None => self.archive = Some(archive),
        }
        Ok(())
    }
}

async fn keep_deleting(vault: &Vault) {
    let world = &**vault.stored.world();
    let mut changes = vault.stored.watch(DISCARDED.range(&(vault.app.clone(),)));
    loop {
        let result = delete_discarded(vault).await;
        vault.bucket.note(ArchiveTask::Deleting, result.clone().err());
        match result {
            Ok(true) => {}
            Ok(false) => {
                // Each upload changes the table.
                world.sleep(PAUSE_MIN).await;
                let _changed =
                    within(world, Deadline::after(world, PAUSE_MAX), changes.changed()).await;
            }
            Err(_) => world.sleep(RETRY_PAUSE).await,
        }
    }
}

impl Workflows {
    /// Archives a finished instance now, unless that has happened.
    pub(crate) async fn archive_now(&self, id: &str) -> Result<(), WorkflowError> {
        /// An attempt is lost if the record changes meanwhile, which that of a finished instance seldom does.
        const ATTEMPTS: usize = 3;
        for _ in 0..ATTEMPTS {
            let instance = self.existing(id, Action::Purge).await?;
            if !instance.has_ended() {
                return Err(WorkflowError::NotEnded(id.to_owned()));
            }
            if instance.is_archived() {
                return Ok(());
            }
            let archive = self.hub().vault.bucket.checked_archive().await?;
            if Box::pin(archive_instance(self.hub(), &archive, id)).await? {
                return Ok(());
            }
        }
        Err(VaultError::Archive(format!("{id} keeps changing")).into())
    }
}

/// Waits until this process has an archive and the app's key, or until it no longer has.
async fn until_archive_is(vault: &Vault, is_usable: bool) {
    let mut settings = vault.storage.subscribe();
    let mut missing_key = vault.keys.missing_changes();
    while (vault.storage().archive.is_some() && !vault.keys.is_locked_out()) != is_usable {
        tokio::select! {
            biased;
            _ = settings.changed() => {}
            _ = missing_key.changed() => {}
        }
    }
}

/// Deletes some of the objects that are due. Returns whether there were any.
async fn delete_discarded(vault: &Vault) -> Result<bool, StoreFault> {
    let at = |time_ms: u64| DISCARDED.start_with(&(vault.app.clone(), time_ms));
    let due = KeyRange::new(at(0), at(vault.stored.now().0 + 1));
    let read = |range: KeyRange| async move {
        let snapshot = vault.stored.snapshot(Level::Linearizable).await?;
        Scan::new(&*snapshot, &DISCARDED, range).limit(PAGE).rows().await
    };
    let mut rows = read(due.clone()).await?;
    if rows.iter().any(|row| row.key.1 > 0) && vault.directory.has_map(&vault.app).await? {
        // An attempt may have succeeded in its partition, while the parcel that calls the deletion off has not arrived.
        vault.directory.flush_to_main(&vault.app).await?;
        rows = read(due).await?;
    }
    if rows.is_empty() {
        return Ok(false);
    }

    let archive = vault.bucket.checked_archive().await?;
    for rows in rows.chunks(CONCURRENCY) {
        try_join_all(rows.iter().map(|row| vault.bucket.delete(&archive, &row.key.2))).await?;
        let deletes = rows.iter().map(|row| Write::Delete { key: row.stored_key.clone() });
        vault.stored.write_making_room(deletes.collect()).await?;
    }
    Ok(true)
}
