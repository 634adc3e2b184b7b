//! Scheduled backups. Of the runtimes that have a schedule, the owner of one slot takes them.
//!
//! It begins a generation of its own, and adds the new commits at each interval. While it writes the full backup of the next generation,
//! it goes on adding to the last one.

use crate::{
    Archive, Error, Generation,
    files::{backup_in, blocking},
    tables::{self, STATUS, Status},
    take::{self, Engine, PIN_LIFETIME},
};
use outrigger_engine_local::{BackupError, Goal, Local};
use outrigger_kernel::{BoxFuture, Deadline, Wall, whole_millis};
use outrigger_keyspace::{Level, Space};
use outrigger_namespaces::erasure;
use outrigger_work::{LEASE, Slot, Slots, pins, until_done};
use std::{
    sync::{
        Arc,
        atomic::{AtomicU64, Ordering},
    },
    time::Duration,
};
use tokio::sync::{Notify, watch};

/// A restore reads each increment with requests of its own.
const INCREMENTS_MAX: u32 = 10_000;
/// The longest pause after a failure.
const RETRY_PAUSE: Duration = Duration::from_secs(60);
/// So many generations outlast any retention.
const GENERATIONS_MIN: usize = 2;
const FULL_BACKUP_PIN: &str = "full backup";
const INCREMENTS_PIN: &str = "increments";

/// When backups are taken, and how long they are kept.
#[derive(Clone, Debug)]
pub struct ScheduleSettings {
    /// The archive as the user has named it, for messages.
    pub location: String,
    /// Time between increments.
    pub interval: Duration,
    /// Time between full backups.
    pub full_interval: Duration,
    /// How long backups are kept.
    pub retention: Duration,
}

/// Which process holds the store. That can change at any time.
pub trait StoreHolder: Send + Sync {
    /// Whether it is another process.
    fn is_elsewhere(&self) -> bool;

    /// The engine, if this process holds the store in a data folder.
    fn local_engine(&self) -> Option<Arc<Local>>;
}

/// The part of one runtime in the scheduled backups of its store.
pub struct Schedule {
    settings: ScheduleSettings,
    archive: Archive,
    space: Space,
    holder: Arc<dyn StoreHolder>,
    /// The slot, since this runtime has last had it.
    slot: watch::Sender<Option<Slot>>,
    /// The generation that gets increments.
    current: watch::Sender<Option<Arc<Generation>>>,
    /// Tells this runtime to let another one try.
    has_failed: Notify,
    /// The last request for an erasure before the current generation began.
    erasure_seen: AtomicU64,
}

impl Schedule {
    /// A schedule for the whole store that `space` is a part of.
    pub fn new(
        settings: ScheduleSettings,
        archive: Archive,
        space: &Space,
        holder: Arc<dyn StoreHolder>,
    ) -> Self {
        Self {
            settings,
            archive: archive.paced(),
            space: space.whole(),
            holder,
            slot: watch::Sender::default(),
            current: watch::Sender::default(),
            has_failed: Notify::new(),
            erasure_seen: AtomicU64::new(0),
        }
    }

    /// Takes backups whenever it is this runtime's turn, until the future is dropped.
    pub fn run(self) -> BoxFuture<'static, ()> {
        Box::pin(async move {
            tokio::join!(
                self.take_part(),
                self.follow_erasures(),
                self.take_full_backups(),
                self.take_increments()
            );
        })
    }

    /// The slot only says whose turn it is. A backup that is in progress outlasts its loss, as in an election.
    async fn take_part(&self) {
        let slots = Slots::new(&self.space, "backups", "backups", 1);
        let hold_slot = |slot: Slot| {
            self.slot.send_replace(Some(slot.clone()));
            slot.draining.cancelled_owned()
        };
        loop {
            // Only a process that holds the store has its commits. Another one takes full backups if nobody else takes any.
            while self.holder.is_elsewhere() {
                self.space.world().sleep(LEASE).await;
                if slots.member_count().await == 0 {
                    break;
                }
            }
            Box::pin(slots.run(self.has_failed.notified(), hold_slot)).await;
            self.space.world().sleep(LEASE).await;
        }
    }

    /// Ends a generation that began before an erasure, since its increments only make sense together with the erased data.
    async fn follow_erasures(&self) {
        let mut requests = erasure::watch(&self.space);
        let mut current = self.current.subscribe();
        loop {
            tokio::select! {
                _ = requests.changed() => {}
                _ = current.changed() => {}
            }
            let read = || erasure::last_request(&self.space, Level::Linearizable);
            let request = until_done(&**self.space.world(), "backups", read).await;
            self.current.send_if_modified(|current| {
                let is_outdated = self.erasure_seen.load(Ordering::Relaxed) < request;
                is_outdated && current.take().is_some()
            });
        }
    }

    fn owns(slot: &Option<Slot>) -> bool {
        slot.as_ref().is_some_and(|slot| !slot.draining.is_cancelled())
    }

    async fn take_full_backups(&self) {
        let ScheduleSettings { interval, full_interval, .. } = self.settings;
        let world = &**self.space.world();
        let mut current = self.current.subscribe();
        loop {
            drop(self.slot.subscribe().wait_for(Self::owns).await);
            let next = world.sleep(full_interval.min(interval * INCREMENTS_MAX).max(interval));
            // A first backup that hangs is then reported as overdue.
            self.record(|_| ()).await;
            if let Err(error) = self.replace_generation().await {
                self.record_failure(&error).await;
                world.sleep(interval.min(RETRY_PAUSE)).await;
                continue;
            }

            let archive = self.archive.clone();
            let retention = self.settings.retention;
            if let Err(error) =
                blocking(move || prune(&archive, retention, full_interval.max(interval))).await
            {
                tracing::warn!(%error, "old backups could not be deleted");
            }
            tokio::select! {
                () = next => {}
                _ = current.wait_for(Option::is_none) => {}
            }
        }
    }

    async fn replace_generation(&self) -> Result<(), Error> {
        let erasure = erasure::last_request(&self.space, Level::Linearizable).await?;
        let generation = take::begin(&self.space, &self.archive).await?;
        pins::set(&self.space, FULL_BACKUP_PIN, 0, PIN_LIFETIME).await?;
        let updated = self.update(&generation).await;
        if updated.is_ok() {
            tracing::info!(%generation, "a full backup is written");
            self.erasure_seen.store(erasure, Ordering::Relaxed);
            self.current.send_replace(Some(generation));
        }
        pins::remove(&self.space, FULL_BACKUP_PIN).await;
        updated
    }

    async fn take_increments(&self) {
        let world = &**self.space.world();
        let mut due = Deadline::after(world, self.settings.interval);
        loop {
            world.sleep(due.remaining(world.mono())).await;
            drop(self.current.subscribe().wait_for(Option::is_some).await);
            drop(self.slot.subscribe().wait_for(Self::owns).await);
            due = Deadline::after(world, self.settings.interval);
            let Some(generation) = self.current.borrow().clone() else { continue };
            let Err(error) = self.add_increment(&generation).await else { continue };
            self.record_failure(&error).await;
            due = due.earliest(Deadline::after(world, RETRY_PAUSE));

            let is_outage = matches!(
                error,
                Error::Store(_) | Error::Backup(BackupError::Io { .. } | BackupError::Read(_))
            );
            if !is_outage || generation.has_write_of_unknown_outcome() {
                self.current.send_if_modified(|current| {
                    current.take_if(|current| Arc::ptr_eq(current, &generation)).is_some()
                });
            }
        }
    }

    async fn add_increment(&self, generation: &Arc<Generation>) -> Result<(), Error> {
        // An increment is worthless if a person or a rule of the bucket has deleted an earlier file.
        let backup = backup_in(generation);
        blocking(move || Ok(backup.check_files()?)).await?;
        self.update(generation).await
    }

    async fn update(&self, generation: &Arc<Generation>) -> Result<(), Error> {
        let engine = self
            .holder
            .local_engine()
            .map_or_else(|| Engine::Other(self.space.engine().clone()), Engine::Local);
        let taken =
            take::update(&self.space, engine, backup_in(generation), self.archive.client()).await?;

        // If this fails, more stays pinned than has to.
        drop(
            pins::set(
                &self.space,
                INCREMENTS_PIN,
                taken.revision,
                self.settings.interval + PIN_LIFETIME,
            )
            .await,
        );

        let record = |status: &mut Status| {
            taken.record(status);
            status.failure = taken.missing.as_ref().map(ToString::to_string).unwrap_or_default();
        };
        self.record(record).await;
        Ok(())
    }

    async fn record_failure(&self, error: &Error) {
        let failure = format!("{}: {error}", self.settings.location);
        tracing::error!(error = failure, "a backup has failed");
        self.record(|status| status.failure.clone_from(&failure)).await;
        if !matches!(error, Error::Store(_)) {
            self.has_failed.notify_waiters();
        }
    }

    /// Notes an attempt in the status, with `change`.
    async fn record(&self, change: impl Fn(&mut Status)) {
        let attempt = |status: &mut Status| {
            status.interval_ms = whole_millis(self.settings.interval);
            status.attempt_ms = self.space.now().0;
            change(status);
        };
        // An outage of the store is reported by itself, and the age of the backup keeps growing.
        drop(tables::update(&self.space, &STATUS, attempt).await);
    }
}

/// The time before which backups are old, given when generations have `begun`, the newest first. A gap between two counts as `gap_max`
/// at most, so that neither a long pause nor a clock that is far ahead outdates them.
fn cutoff(begun: &[Wall], retention: Duration, gap_max: Duration) -> Option<Wall> {
    let mut age = Duration::ZERO;
    for [newer, older] in begun.array_windows() {
        age += newer.since(*older).min(gap_max);
        if age >= retention {
            return Some(*older);
        }
    }
    None
}

/// Deletes the generations that end before the [`cutoff`].
fn prune(archive: &Archive, retention: Duration, gap_max: Duration) -> Result<(), Error> {
    let generations = archive.generations()?;
    let begun = Vec::from_iter(generations.iter().map(|generation| generation.began()));
    let Some(cutoff) = cutoff(&begun, retention, gap_max) else { return Ok(()) };

    let mut kept = 0;
    for generation in generations {
        if kept >= GENERATIONS_MIN && generation.began() >= cutoff {
            continue;
        }
        match backup_in(&generation).reach(Goal::Latest) {
            Ok(last) if kept < GENERATIONS_MIN || last.time >= cutoff => kept += 1,
            // It may still be being written.
            Err(BackupError::Absent { .. } | BackupError::Damaged { .. })
                if generation.began().plus(PIN_LIFETIME) >= cutoff => {}
            Ok(_) | Err(BackupError::Absent { .. } | BackupError::Damaged { .. }) => {
                generation.delete()?
            }
            Err(error) => return Err(error.into()),
        }
    }
    Ok(())
}

#[cfg(test)]
#[test]
fn a_jump_of_the_clock_outdates_no_backup() {
    let of = |begun: &[Wall]| cutoff(begun, Duration::from_millis(30), Duration::from_millis(10));
    assert_eq!(of(&[50, 40, 30, 20, 10].map(Wall)), Some(Wall(20)));
    assert_eq!(of(&[9_002, 9_001, 9_000, 20, 10].map(Wall)), None);
}
