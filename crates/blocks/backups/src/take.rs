//! One backup: the store, and then the payloads that its events refer to. A pin keeps those from being deleted in between.

use crate::{
    Archive, Client, Error, Generation,
    files::{backup_in, blocking},
    payloads::{self, Missing},
    tables::{self, STATUS},
};
use outrigger_engine_local::{Backup, BackupError, Goal, Local};
use outrigger_events::stored_blobs;
use outrigger_kernel::{Deadline, Wall, within};
use outrigger_keyspace::{KeySpace, Level, Space, StoreFault};
use outrigger_namespaces::catalog;
use outrigger_work::pins;
use std::{path::Path, sync::Arc, time::Duration};
use tokio::runtime::Handle;

/// How long a pin lasts if its process is killed.
pub(crate) const PIN_LIFETIME: Duration = Duration::from_secs(6 * 3_600);
/// How long a command waits for its pin.
const PINNED_WITHIN: Duration = Duration::from_secs(2);
/// How many of the newest generations are searched for the highest revision.
const OVERLAPPING_MAX: usize = 10;

/// A backup that has been written.
#[derive(Clone, Debug)]
#[non_exhaustive]
pub struct Taken {
    /// Its last revision.
    pub revision: u64,
    /// What it lacks.
    pub missing: Option<Missing>,
    began: Wall,
}

impl Taken {
    /// Notes it in the store's status.
    pub(crate) fn record(&self, status: &mut tables::Status) {
        if self.missing.is_none() {
            status.good_ms = status.good_ms.max(self.began.0);
        }
    }
}

/// Where the commits come from.
#[derive(Clone)]
pub(crate) enum Engine {
    Local(Arc<Local>),
    Other(Arc<dyn KeySpace>),
}

pub(crate) async fn begin(space: &Space, archive: &Archive) -> Result<Arc<Generation>, Error> {
    let id = tables::store_id(space).await?;
    let listed = archive.clone();
    let backed_up = blocking(move || last_revision(&listed, id)).await?;
    let revision = space.snapshot(Level::Linearizable).await.map_err(StoreFault::from)?.revision();
    if backed_up > revision {
        // Like a restored store, it has another history from now on, and so gets another id.
        tracing::warn!("this store is an older copy of the one that was backed up");
        tables::remember_id(space).await?;
        tables::update(space, &STATUS, |status| status.id = 0).await?;
    }

    let id = tables::store_id(space).await?;
    let now = space.now();
    let archive = archive.clone();
    blocking(move || Ok(archive.begin(id, revision, now)?)).await
}

/// The highest revision that `archive` has of the store `id`, or 0.
fn last_revision(archive: &Archive, id: u64) -> Result<u64, Error> {
    let mut revisions = Vec::new();
    if archive.belongs_to(id)? {
        for generation in archive.generations()? {
            match backup_in(&generation).reach(Goal::Latest) {
                Ok(last) => revisions.push(last.revision),
                Err(BackupError::Absent { .. } | BackupError::Damaged { .. }) => {}
                Err(error) => return Err(error.into()),
            }
            if revisions.len() == OVERLAPPING_MAX {
                break;
            }
        }
    }
    Ok(revisions.into_iter().max().unwrap_or_default())
}

/// Brings `backup` up to date. The manifest comes last, so that an interruption leaves no event without its payload.
pub(crate) async fn update(
    space: &Space,
    engine: Engine,
    backup: Backup,
    client: &Client,
) -> Result<Taken, Error> {
    let id = tables::store_id(space).await?;
    let began = space.now();
    let write = move || {
        let update = match engine {
            Engine::Local(local) => backup.update_from_local(&local)?,
            Engine::Other(engine) => backup.update_from(&*engine, id.into(), &Handle::current())?,
        };
        Ok((backup, update))
    };

    let (backup, update) = blocking(write).await?;
    let backup = Arc::new(backup);
    let missing = copy_payloads(space, Arc::clone(&backup), client).await?;
    let last = blocking(move || Ok(update.commit(backup.disk())?)).await?;
    Ok(Taken { revision: last.revision, missing, began })
}

async fn copy_payloads(
    space: &Space,
    backup: Arc<Backup>,
    client: &Client,
) -> Result<Option<Missing>, Error> {
    let mut wanted = payloads::Payloads::new();
    for range in catalog::spaces(space).await? {
        wanted.extend(stored_blobs(&range).await?);
    }
    let client = client.clone();
    blocking(move || Ok(payloads::copy(&client, &wanted, backup.disk())?)).await
}

/// Runs the backup of a command. It needs no commit: the backup of a store that takes none is all the more valuable.
async fn once(
    space: &Space,
    taking: impl Future<Output = Result<Taken, Error>>,
) -> Result<Taken, Error> {
    let world = &**space.world();
    let pin = format!("{:016x}", world.random());
    let pinned = within(
        world,
        Deadline::after(world, PINNED_WITHIN),
        pins::set(space, &pin, 0, PIN_LIFETIME),
    )
    .await;
    if pinned.is_ok() {
        // By the id, the restore of a namespace recognises the backup of another store.
        drop(within(world, Deadline::after(world, PINNED_WITHIN), tables::store_id(space)).await);
    }

    let taken = taking.await;
    if taken.is_ok() || pinned.is_ok() {
        pins::remove(space, &pin).await;
    }
    if let Ok(taken) = &taken {
        drop(tables::update(space, &STATUS, |status| taken.record(status)).await);
    }
    taken
}

/// Writes a new generation.
///
/// # Errors
/// See [`Error`].
pub async fn to_archive(space: &Space, archive: &Archive) -> Result<Taken, Error> {
    let backup = backup_in(&begin(space, archive).await?);
    once(space, update(space, Engine::Other(space.engine().clone()), backup, archive.client()))
        .await
}

/// Takes or updates the single backup in `folder`. The holder of the store writes it, unless the store `is_database`.
///
/// # Errors
/// See [`Error`].
pub async fn to_folder(
    space: &Space,
    folder: &Path,
    is_database: bool,
    client: &Client,
) -> Result<Taken, Error> {
    let taking = async {
        if is_database {
            return update(
                space,
                Engine::Other(space.engine().clone()),
                Backup::lock(folder)?,
                client,
            )
            .await;
        }

        let began = space.now();
        let revision = space.engine().checkpoint(folder).await.map_err(StoreFault::from)?;
        Ok(Taken {
            revision,
            missing: copy_payloads(space, Arc::new(Backup::lock(folder)?), client).await?,
            began,
        })
    };
    once(space, taking).await
}
