//! [`Backup`]: a backup of any engine, on any [`Disk`].

use super::{
    BackupError, Goal, Restored, Verified,
    manifest::BackupManifest,
    restore::{self, Selection},
    take::{self, BackupUpdate, Increment, Source},
    verify::verify_backup,
};
use crate::{
    Options,
    folder::{self, Lock},
    log::Position,
};
use outrigger_kernel::{Wall, World, disk::Disk};
use outrigger_keyspace::{Committed, Direction, KeyRange, KeySpace, Level};
use std::{
    iter,
    path::{Path, PathBuf},
    sync::Arc,
};
use tokio::runtime::Handle;

/// A backup, or the place for one. All its methods block.
#[derive(Debug)]
pub struct Backup {
    disk: Arc<dyn Disk>,
    /// For messages.
    place: PathBuf,
    _lock: Option<Lock>,
}

impl Backup {
    /// The backup on `disk`, which messages call `place`. Files are written in one pass, and only the manifest is renamed.
    #[must_use]
    pub fn on(disk: Arc<dyn Disk>, place: &str) -> Self {
        Self { disk, place: place.into(), _lock: None }
    }

    /// The backup in `folder`, for reading.
    ///
    /// # Errors
    /// If there is no such folder.
    pub fn open(folder: &Path) -> Result<Self, BackupError> {
        Ok(Self { disk: Arc::new(restore::open(folder)?), place: folder.to_owned(), _lock: None })
    }

    /// The same for writing. The folder is created if necessary, and locked.
    ///
    /// # Errors
    /// If it has other files, or is in use.
    pub fn lock(folder: &Path) -> Result<Self, BackupError> {
        take::refuse_other_uses(folder)?;
        let (disk, lock) = folder::open(folder)?;
        Ok(Self { disk: Arc::new(disk), place: folder.to_owned(), _lock: Some(lock) })
    }

    /// Its files.
    #[must_use]
    pub fn disk(&self) -> &dyn Disk {
        &*self.disk
    }

    /// Writes what it lacks of `source`.
    pub(crate) fn update_from_source(&self, source: &Source) -> Result<BackupUpdate, BackupError> {
        take::prepare(source, &*self.disk, &self.place)
    }

    /// Writes what it lacks of any `engine`, whose reads run on `runtime`. It is incremental if the engine [has its commits](KeySpace::commits_after).
    ///
    /// # Errors
    /// See [`BackupError`].
    pub fn update_from(
        &self,
        engine: &dyn KeySpace,
        store_id: u128,
        runtime: &Handle,
    ) -> Result<BackupUpdate, BackupError> {
        let snapshot = runtime.block_on(engine.snapshot(Level::Linearizable))?;
        let page = |range| runtime.block_on(snapshot.scan(&range, usize::MAX, Direction::Forward));
        let full = |ordinal| {
            // This makes the engine keep the commits for the next update.
            drop(engine.commits_after(engine.status().revision));
            let first = page(KeyRange::all())?;
            let last = Committed { revision: snapshot.revision(), time: engine.now() };
            let pages = iter::successors(Some(Ok(first)), |before| {
                let before = before.as_ref().ok()?;
                if !before.more {
                    return None;
                }
                Some(page(KeyRange::all().after(&before.entries.last()?.key)))
            });

            let entries = pages.flat_map(|page| match page {
                Ok(page) => {
                    page.entries.into_iter().map(|entry| Ok((entry.key, entry.value))).collect()
                }
                Err(error) => vec![Err(error)],
            });
            take::rows(entries, last, Position::START, &*self.disk, ordinal)
        };

        take::extend(store_id, &*self.disk, &self.place, full, |part, ordinal| {
            let Some(commits) = engine.commits_after(part.last.revision) else { return Ok(None) };
            let mut commits = commits.map(|plan| Ok(plan?)).peekable();
            if commits.peek().is_none() {
                return Ok(Some(Increment::Nothing(part.last)));
            }
            take::plans(part, commits, Position::START, &*self.disk, ordinal).map(Some)
        })
    }

    /// The last commit of the parts that a restore to `goal` would read.
    ///
    /// # Errors
    /// If there is no backup, or `goal` is not in it.
    pub fn reach(&self, goal: Goal) -> Result<Committed, BackupError> {
        let manifest = self.manifest()?;
        let last = restore::choose(&manifest.parts, goal)?.last().map(|part| part.last);
        last.ok_or_else(|| BackupError::Absent { path: self.place.clone() })
    }

    /// Checks that the files of its latest state exist, without reading them.
    ///
    /// # Errors
    /// The first that is missing.
    pub fn check_files(&self) -> Result<(), BackupError> {
        let manifest = self.manifest()?;
        match take::deleted_part(&manifest, &*self.disk)? {
            Some(part) => Err(BackupError::Damaged {
                file: part.name.clone(),
                reason: "it has been deleted".to_owned(),
            }),
            None => Ok(()),
        }
    }

    /// Reads every byte, and compares it with its checksum.
    ///
    /// # Errors
    /// The first damage.
    pub fn verify(&self) -> Result<Verified, BackupError> {
        verify_backup(&*self.disk, &self.manifest()?)
    }

    /// Like [`restore`](super::restore()), but reads the backup only once. If the restored time is after `latest`, it is set back to
    /// that, and every expiry with it.
    ///
    /// # Errors
    /// See [`BackupError`]. No store is left in `to` then.
    pub fn restore(
        &self,
        to: &Path,
        goal: Goal,
        latest: Option<Wall>,
        world: &dyn World,
    ) -> Result<Restored, BackupError> {
        let manifest = self.manifest()?;
        let chain = restore::choose(&manifest.parts, goal)?;
        let rewind = latest
            .zip(chain.last())
            .map(|(latest, part)| part.last.time.since(latest))
            .unwrap_or_default();
        let restored = restore::restore_into(
            &*self.disk,
            Selection { chain, goal, rewind },
            to,
            world,
            &Options::default(),
        );

        restored.map_err(|mut error| {
            if let BackupError::Damaged { file, reason } = &mut error
                && let Some([intact, _]) =
                    manifest.parts.array_windows().find(|[_, next]| next.name == *file)
            {
                *reason +=
                    &format!("; the files before it end at revision {}", intact.last.revision);
            }
            error
        })
    }

    fn manifest(&self) -> Result<BackupManifest, BackupError> {
        BackupManifest::read(&*self.disk)?
            .ok_or_else(|| BackupError::Absent { path: self.place.clone() })
    }
}
