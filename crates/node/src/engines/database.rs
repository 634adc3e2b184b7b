//! Opens the store in a PostgreSQL database. One process holds the database, and the others share it or stand by.

use super::{Engines, block_on, database_seal};
use outrigger_connectors::postgres;
use outrigger_credentials::seal_file;
use outrigger_engine_postgres::{self as postgres_engine, PeekError, Postgres};
use outrigger_engine_remote::{Opened as Engine, Refused, ShareError, Shared};
use outrigger_kernel::{Deadline, World, markers::Marker, within};
use outrigger_keyspace::{Space, Write, memory::Memory};
use outrigger_settings::node::{IdentitySource, NodeSettings, StoreDatabase};
use outrigger_workflow::{identifying_ranges, name_of_store};
use parking_lot::Mutex;
use std::{
    fs::DirBuilder,
    os::unix::fs::DirBuilderExt,
    path::Path,
    sync::{
        Arc,
        atomic::{AtomicBool, Ordering},
    },
    time::Duration,
};

/// Delay after a failed attempt to claim the database.
const CLAIM_PAUSE: Duration = Duration::from_millis(500);
/// How long the start waits to learn what a database is used for.
const LOOK_TIMEOUT: Duration = Duration::from_secs(2);

/// Whether a process with these settings uses the certificate authority in the store.
pub(super) fn needs_seal(settings: &NodeSettings) -> bool {
    let identity = &settings.identity;
    match identity.source {
        IdentitySource::Unset => identity.enabled == Some(true),
        IdentitySource::Local => identity.enabled != Some(false),
        IdentitySource::Joined { .. } | IdentitySource::Files(_) => false,
    }
}

impl Engines {
    /// Claims the database, or joins the process on this machine that has claimed it, or else stands by.
    pub(super) async fn open_database(
        &self,
        url: &str,
        folder: &Path,
    ) -> Result<Arc<Shared>, ShareError> {
        let server =
            postgres::Server::read(url).map_err(|error| ShareError::Failed(error.into()))?;
        refuse_workflow_store(&server, &self.host).await?;
        let world = Arc::clone(&self.host);
        let has_started = Arc::new(AtomicBool::new(false));
        let started = Arc::clone(&has_started);
        let needs_seal = self.needs_seal;
        let own = folder.to_owned();
        let wrong_seal = Mutex::new(None);
        let open = move || {
            let server = server.clone();
            let world = Arc::clone(&world);
            let has_started = has_started.load(Ordering::Relaxed);
            let seal = (needs_seal && has_started).then(|| seal_file::text(&own));
            let mut wrong_seal = wrong_seal.lock();
            if seal.is_none() || *wrong_seal != seal {
                let folder = own.clone();
                let checks_seal = seal.is_some();
                let opened = block_on(async move {
                    let engine = open_postgres(&server, has_started, &world).await?;
                    Ok(unless_sealed(engine, &folder, checks_seal, world).await)
                });
                if let Some(engine) = opened?? {
                    return Ok(engine);
                }

                *wrong_seal = seal;
                tracing::error!(
                    "this standby does not take over until {} is a copy of the holder's",
                    own.join(seal_file::NAME).display()
                );
            }

            Err(Refused::InUse(
                format!(
                    "this runtime is a standby without the holder's {} {}",
                    seal_file::NAME,
                    Marker::Standby
                )
                .into(),
            ))
        };

        let shared = Shared::open_or_stand_by(folder, Arc::clone(&self.host), open).await;
        started.store(true, Ordering::Relaxed);
        shared
    }
}

/// Claims the database for a command.
pub(super) async fn claim(
    database: &StoreDatabase,
    world: Arc<dyn World>,
) -> Result<Arc<Shared>, ShareError> {
    let server =
        postgres::Server::read(&database.url).map_err(|error| ShareError::Failed(error.into()))?;
    let has_store = postgres_engine::has_store(&connector(&server, &world), &*world).await;
    if !has_store.map_err(|error| ShareError::Failed(error.into()))? {
        return Err(ShareError::Failed(format!("there is no data in {}", server.place()).into()));
    }
    refuse_workflow_store(&server, &world).await?;
    DirBuilder::new()
        .recursive(true)
        .mode(0o700)
        .create(&database.folder)
        .map_err(|error| ShareError::Failed(error.into()))?;

    let given = Arc::clone(&world);
    let open = move || {
        let server = server.clone();
        let world = Arc::clone(&given);
        block_on(async move { open_postgres(&server, false, &world).await })?
    };
    Shared::open(&database.folder, world, open).await
}

pub(super) fn connector(
    server: &postgres::Server,
    world: &Arc<dyn World>,
) -> postgres_engine::Connect {
    let server = server.clone();
    let world = Arc::clone(world);
    Arc::new(move || server.connect(&world))
}

/// Claims the database for this process. Once the runtime `has_started`, it outlasts a server that is unavailable.
async fn open_postgres(
    server: &postgres::Server,
    has_started: bool,
    world: &Arc<dyn World>,
) -> Result<Engine, Refused> {
    let name = holder_name();
    let connect = connector(server, world);
    let claimed = Postgres::open_with_server_time(connect, &name, Arc::clone(world)).await;
    let engine = match claimed {
        Ok(engine) => engine,
        Err(error) => {
            // The current claim may belong to a killed process, and expire soon.
            world.sleep(CLAIM_PAUSE).await;
            let is_held = match error {
                postgres_engine::OpenError::InUse { .. } => true,
                postgres_engine::OpenError::Database(_) => has_started,
                postgres_engine::OpenError::Newer { .. } => false,
            };
            let is_standby =
                has_started && matches!(error, postgres_engine::OpenError::InUse { .. });
            let role = if is_standby {
                format!("this runtime is a standby {}: ", Marker::Standby)
            } else {
                String::new()
            };
            let message = format!("{role}{}: {error}", server.place()).into();
            return Err(if is_held { Refused::InUse(message) } else { Refused::Failed(message) });
        }
    };

    Ok(super::governed::governed(opened(engine), None, world))
}

/// What others are told about this process when it holds a database.
pub(super) fn holder_name() -> String {
    let host = nix::unistd::gethostname().unwrap_or_default();
    format!("process {} of the host {}", std::process::id(), host.display())
}

pub(super) fn opened(engine: Arc<Postgres>) -> Engine {
    let failing = Arc::clone(&engine);
    let closed = Arc::clone(&engine);
    Engine {
        engine,
        failure: Box::pin(async move { failing.failure().await }),
        close: Box::new(move || Box::pin(async move { closed.close().await })),
    }
}

/// A copy of the few rows that tell whose store of workflows a database is, if any. It does not claim the database.
pub(super) async fn excerpt(
    connect: &postgres_engine::Connect,
    world: &Arc<dyn World>,
) -> Result<Space, PeekError> {
    let entries = postgres_engine::peek(connect, &**world, &identifying_ranges()).await?;
    let copy = Space::new(Memory::new(Arc::clone(world)), Arc::clone(world));
    for (key, value) in entries {
        let written = copy.write(vec![Write::Put { key, value, expires_at: None }]).await;
        written.map_err(|error| PeekError::Unavailable(error.to_string()))?;
    }
    Ok(copy)
}

/// Fails if the database is a store of workflows. Other faults show when it is claimed.
async fn refuse_workflow_store(
    server: &postgres::Server,
    world: &Arc<dyn World>,
) -> Result<(), ShareError> {
    let looking = async {
        let excerpt = excerpt(&connector(server, world), world).await.ok()?;
        name_of_store(&excerpt).await.ok()?
    };
    match within(&**world, Deadline::after(&**world, LOOK_TIMEOUT), Box::pin(looking)).await {
        Ok(Some((app, name))) => Err(ShareError::Failed(
            format!("{} is the workflow store {name:?} of the app {app}", server.place()).into(),
        )),
        _ => Ok(()),
    }
}

/// Finds the seal key of the database for `folder`. Without one, a standby that `checks_seal` releases the database: it could serve no
/// other host, and another standby may.
async fn unless_sealed(
    engine: Engine,
    folder: &Path,
    checks_seal: bool,
    world: Arc<dyn World>,
) -> Option<Engine> {
    let space = Space::new(Arc::clone(&engine.engine), world);
    if let Err(error) = database_seal::adopt(folder, space.clone()).await {
        tracing::warn!(%error, "no {} could be taken from another folder", seal_file::NAME);
    }
    if checks_seal && database_seal::is_wrong(&seal_file::text(folder), space).await {
        (engine.close)().await;
        return None;
    }
    Some(engine)
}
