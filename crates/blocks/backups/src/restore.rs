//! A restore: the store is built in a folder of its own, and the blocks prepare it there. So no runtime ever finds it unprepared.

use crate::{
    Archive, Client, Error,
    files::{backup_in, blocking},
    payloads::{self, Missing, Payloads},
    tables::{self, RESTORE, STATUS},
};
use outrigger_coordination::{repair_group_times, revoke_leases};
use outrigger_engine_local::{Backup, BackupError, Goal, Local, Options, Restored, Verified};
use outrigger_events::stored_blobs;
use outrigger_kernel::{Retimed, Wall, World};
use outrigger_keyspace::{Committed, Space, StoreFault};
use outrigger_namespaces::{catalog, tables::prefix_of};
use outrigger_server::Blocks;
use outrigger_work::AHEAD_MAX;
use std::{
    fs::{self, File},
    io,
    path::{Path, PathBuf},
    sync::Arc,
};

/// The file by which a folder has a store.
pub const FORMAT_FILE: &str = "FORMAT";
/// How the files of incremental backups begin. The engine writes one only after a manifest.
const INCREMENT_PREFIX: &str = "plans-";

/// What is restored or verified.
#[derive(Clone, Debug)]
pub enum Source {
    /// The folder of a single backup.
    Folder(PathBuf),
    /// An archive.
    Archive(Archive),
}

/// How a store is restored.
#[derive(Clone, Debug, Default)]
#[non_exhaustive]
pub struct RestoreOptions {
    /// Whether nothing has happened since the backup, so that the work in progress goes on by itself, and locks stay valid.
    pub resumes: bool,
    /// Whether all outgoing work is held.
    pub holds: bool,
    /// Whether the store's time is set back to that of this machine.
    pub rewinds: bool,
    /// Where the payloads of claim checks go, if not where they were.
    pub payloads_to: Option<String>,
    /// The only namespace that is prepared, if the rest of the store will not be used.
    pub namespace: Option<String>,
}

/// A store that is restored and prepared.
#[derive(Debug)]
#[non_exhaustive]
pub struct Staged {
    /// What it has.
    pub restored: Restored,
    /// How much waits for an operator.
    pub unfinished: usize,
    /// The payloads that could not be put back.
    pub missing: Option<Missing>,
    /// Its folder.
    pub folder: PathBuf,
    /// The [id](tables::Status::id) of the store that was backed up, or 0 if it had none.
    pub source_id: u64,
    /// The newer generations that were skipped because they have no manifest.
    pub skipped: Vec<String>,
}

impl Source {
    /// The backup that comes closest to `goal`. Generations overlap, so the newest one need not be that.
    /// Also returns the names of newer generations that may never have been finished.
    fn choose(&self, goal: Goal) -> Result<(Backup, Vec<String>), Error> {
        let archive = match self {
            Self::Folder(folder) => return Ok((Backup::open(folder)?, Vec::new())),
            Self::Archive(archive) => archive,
        };
        let mut best = None::<(Committed, Backup)>;
        let mut refusal = None;
        let mut skipped = Vec::new();
        for generation in archive.generations()? {
            let backup = backup_in(&generation);
            let may_come_closer = match goal {
                Goal::Latest => best.is_none(),
                Goal::Time(time) => best.is_none() && generation.began() <= time,
                // Another generation has exactly that revision, or none is chosen.
                Goal::Revision(_) => false,
            };

            match backup.reach(goal) {
                Ok(last) if best.as_ref().is_none_or(|(best, _)| best.revision < last.revision) => {
                    best = Some((last, backup))
                }
                Err(BackupError::Absent { .. }) if may_come_closer => {
                    let name = generation.name().to_owned();
                    if backup.disk().list()?.iter().any(|file| file.starts_with(INCREMENT_PREFIX)) {
                        return Err(Error::ManifestLost(name));
                    }
                    skipped.push(name);
                }
                Ok(_) | Err(BackupError::Absent { .. }) => {}
                // To pass over a newer generation would silently restore less than was asked for.
                Err(BackupError::Damaged { .. }) if !may_come_closer => {}
                Err(BackupError::NotHeld { goal, held }) => {
                    let later = if refusal.is_some() { ", and later generations" } else { "" };
                    refusal = Some(BackupError::NotHeld { goal, held: held + later });
                }
                Err(error) => return Err(error.into()),
            }
        }

        let none =
            || refusal.unwrap_or_else(|| BackupError::Absent { path: archive.location().into() });
        Ok((best.ok_or_else(none)?.1, skipped))
    }

    /// Reads all that a restore to the latest commit would, and returns what that is, with the number of payloads and the
    /// [skipped generations](Staged::skipped).
    ///
    /// # Errors
    /// The first damage.
    pub async fn verify(self) -> Result<(Verified, usize, Vec<String>), Error> {
        blocking(move || {
            let (backup, skipped) = self.choose(Goal::Latest)?;
            Ok((backup.verify()?, payloads::verify(backup.disk())?, skipped))
        })
        .await
    }

    /// Restores it into the absent `folder`, and lets `blocks` prepare it.
    ///
    /// # Errors
    /// See [`Error`]. The folder must be deleted then.
    pub async fn stage(
        self,
        goal: Goal,
        options: RestoreOptions,
        folder: PathBuf,
        client: Client,
        blocks: &Blocks,
    ) -> Result<Staged, Error> {
        let world = Arc::clone(client.world());
        let latest = options.rewinds.then(|| world.wall());
        let target = folder.clone();
        let unpack = move || {
            let (backup, skipped) = self.choose(goal)?;
            Ok((backup.restore(&target, goal, latest, &*world)?, backup, skipped))
        };
        let (restored, backup, skipped) = blocking(unpack).await?;
        let mut staged =
            Staged { restored, unfinished: 0, missing: None, folder, source_id: 0, skipped };
        let local = staged.open(client.world())?;
        let space = Space::new(local.clone(), Arc::clone(client.world()));
        let prepared = staged.prepare(&space, &options, blocks).await;
        local.close().await;

        let mut wanted = prepared?;
        if let Some(location) = &options.payloads_to {
            wanted.values_mut().for_each(|source| source.clone_from(location));
        }
        staged.missing = blocking(move || {
            payloads::restore(&client, &wanted, backup.disk()).map_err(Error::Payloads)
        })
        .await?;
        Ok(staged)
    }
}

impl Staged {
    /// Opens it without a wall clock, so that its time goes on from the backup, whatever the clock of this machine says.
    ///
    /// # Errors
    /// If it cannot be read.
    pub fn open(&self, world: &Arc<dyn World>) -> Result<Arc<Local>, BackupError> {
        Ok(Local::open(&self.folder, Retimed::new(Arc::clone(world), Wall(0)), Options::default())?)
    }

    async fn prepare(
        &mut self,
        space: &Space,
        options: &RestoreOptions,
        blocks: &Blocks,
    ) -> Result<Payloads, StoreFault> {
        let ranges = match &options.namespace {
            Some(name) => Vec::from_iter(
                catalog::get(space, name)
                    .await?
                    .own_range(name)
                    .map(|range| space.under(prefix_of(range))),
            ),
            None => catalog::spaces(space).await?,
        };

        let mut payloads = Payloads::new();
        for range in &ranges {
            if !options.resumes {
                revoke_leases(range).await?;
            }
            for recovery in blocks.recovery() {
                if !options.resumes {
                    recovery.suspend(range).await?;
                }
                self.unfinished += recovery.unfinished(range, usize::MAX).await?.len();
            }
            payloads.extend(stored_blobs(range).await?);
        }

        if options.rewinds {
            repair_times(space, blocks).await?;
        }
        self.source_id = tables::remember_id(space).await?;
        tables::update(space, &RESTORE, |restore| restore.is_held = options.holds).await?;

        // It gets a new id, and so needs a new location. Among the backups of the old store, which may still run or be restored again,
        // nobody could tell which history is the right one.
        let begin_anew = |status: &mut tables::Status| {
            let former = std::mem::take(status);
            status.lineage = former.lineage;
            status.is_lineage_partial = former.is_lineage_partial;
            status.good_ms = space.now().0;
        };
        tables::update(space, &STATUS, begin_anew).await?;
        Ok(payloads)
    }

    /// Moves it into the data folder `to`, on the same file system.
    ///
    /// # Errors
    /// If a file cannot be moved.
    pub fn move_into(&self, to: &Path) -> io::Result<()> {
        for entry in fs::read_dir(&self.folder)?.collect::<io::Result<Vec<_>>>()? {
            if entry.file_name() != FORMAT_FILE {
                fs::rename(entry.path(), to.join(entry.file_name()))?;
            }
        }
        File::open(to)?.sync_all()?;
        fs::rename(self.folder.join(FORMAT_FILE), to.join(FORMAT_FILE))?;
        File::open(to)?.sync_all()
    }
}

/// Sets the timers again that a clock has set which was ahead of the store's time. Returns their number.
///
/// # Errors
/// When the store fails.
pub async fn repair_times(space: &Space, blocks: &Blocks) -> Result<u64, StoreFault> {
    let mut count = 0;
    for range in catalog::spaces(space).await? {
        repair_group_times(&range).await?;
        for block in blocks.storage() {
            count += block.repair_times(&range, space.now().plus(AHEAD_MAX)).await?;
        }
    }
    Ok(count)
}
