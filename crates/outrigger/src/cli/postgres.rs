//! Access to a store in PostgreSQL, for `restore` and `doctor`.

use outrigger_backups::Staged;
use outrigger_command::{
    Context,
    failure::{Exit, Failure},
};
use outrigger_connectors::postgres::Server;
use outrigger_engine_postgres::{Connect, ImportError, ImportMark, Replication, import};
use outrigger_kernel::{Deadline, within};
use std::{path::PathBuf, sync::Arc, time::Duration};

/// How long `doctor` waits for the server.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(15);

pub(super) struct Database {
    /// Address and name, without the password.
    pub(super) destination: String,
    connect: Connect,
}

impl Database {
    pub(super) fn read(url: &str, context: &Context) -> Result<Self, Failure> {
        let world = Arc::clone(&context.world) as _;
        let server = Server::read(url).map_err(|why| {
            Failure::new(
                "OUTR-0001",
                Exit::Usage,
                "the store is not a PostgreSQL connection string",
            )
            .at("--store")
            .why(why)
            .help("give postgres://USER@HOST/DATABASE")
        })?;

        Ok(Self {
            destination: server.place().to_owned(),
            connect: Arc::new(move || server.connect(&world)),
        })
    }

    pub(super) async fn replication(&self, context: &Context) -> Result<Replication, Failure> {
        let world = &*context.world;
        let query = Replication::read(&self.connect, world);
        let failed = || {
            Failure::new(
                "OUTR-0036",
                Exit::Unavailable,
                format!("{} cannot be used", self.destination),
            )
        };

        match within(world, Deadline::after(world, RESPONSE_TIMEOUT), query).await {
            Ok(result) => result.map_err(|error| failed().why(error)),
            Err(_) => Err(failed().why("it does not answer")),
        }
    }

    /// Restores a backup into a temporary data folder with `stage`, and imports that folder into the database.
    pub(super) async fn restore(
        &self,
        stage: impl AsyncFnOnce(PathBuf) -> Result<Staged, Failure>,
        context: &Context,
    ) -> Result<Staged, Failure> {
        let world = &*context.world;
        let mark =
            ImportMark::set(&self.connect, world).await.map_err(|error| self.refusal(&error))?;
        let restored = self.fill(stage, context).await;
        if restored.is_err() {
            // A mark that stays does no harm: it keeps runtimes out until the restore is repeated.
            drop(mark.abandon(&self.connect, world).await);
        }
        restored
    }

    async fn fill(
        &self,
        stage: impl AsyncFnOnce(PathBuf) -> Result<Staged, Failure>,
        context: &Context,
    ) -> Result<Staged, Failure> {
        let temporary = tempfile::tempdir().map_err(|error| {
            self.not_restored().why(error).help("set TMPDIR to a folder with room for the data")
        })?;
        let staged = stage(temporary.path().join("data")).await?;
        let local = staged
            .open(&(context.world.clone() as _))
            .map_err(|error| self.not_restored().why(error))?;
        let imported = import(&self.connect, &*local, &*context.world).await;
        local.close().await;
        imported.map_err(|error| self.refusal(&error))?;
        Ok(staged)
    }

    fn not_restored(&self) -> Failure {
        let what = format!("{} cannot be restored into", self.destination);
        Failure::new("OUTR-0031", Exit::Failed, what)
    }

    fn refusal(&self, error: &ImportError) -> Failure {
        let failure = self.not_restored().why(error);
        match error {
            ImportError::Occupied => failure.help("restore into a new database"),
            _ => failure,
        }
    }
}
