//! The PostgreSQL database of a store of workflows: whether it is the right one, and claiming it.

use super::database::{connector, excerpt, holder_name, opened};
use outrigger_connectors::postgres::Server;
use outrigger_engine_postgres::{
    Connect, OpenError, PeekError, Postgres, announce_standby, has_standby,
};
use outrigger_engine_remote::{BoxError, Opened, Refused};
use outrigger_kernel::{BoxFuture, Deadline, StorageName, World, within};
use outrigger_keyspace::Space;
use outrigger_membership::shared_stores::Database;
use outrigger_workflow::{StoreAddress, WrongStore, check_store};
use std::{
    hash::{BuildHasher, BuildHasherDefault, DefaultHasher},
    sync::Arc,
    time::Duration,
};

/// After this time, a server that is asked a small question counts as down.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(5);
/// A claim waits for a synchronous standby, and loads the ids of the last commits.
const CLAIM_TIMEOUT: Duration = Duration::from_secs(30);

/// Why the database at an address cannot be used.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Unusable {
    #[error(transparent)]
    Wrong(WrongStore),
    #[error(transparent)]
    Server(#[from] PeekError),
    #[error("it does not answer")]
    Silent,
}

impl Unusable {
    /// Whether the address is at fault, and not a server that is down.
    pub(crate) fn is_wrong_address(&self) -> bool {
        match self {
            Self::Wrong(why) => !matches!(why, WrongStore::Unknown(_)),
            Self::Server(error) => matches!(error, PeekError::Refused(_)),
            Self::Silent => false,
        }
    }
}

pub(crate) struct WorkflowDatabase {
    main: Space,
    app: StorageName,
    name: String,
    server: Server,
    connect: Connect,
    fingerprint: u64,
}

impl WorkflowDatabase {
    /// The store `name` of `app`, whose main store is `main`. It does not connect.
    pub(crate) fn new(
        main: &Space,
        app: &StorageName,
        name: &str,
        address: &StoreAddress,
    ) -> Result<Self, BoxError> {
        let server = Server::read(address.expose())?;
        Ok(Self {
            main: main.clone(),
            app: app.clone(),
            name: name.to_owned(),
            connect: connector(&server, main.world()),
            server,
            fingerprint: BuildHasherDefault::<DefaultHasher>::new().hash_one(address.expose()),
        })
    }

    /// Makes sure that it is the database of its store, or can become that, whoever holds it.
    pub(crate) async fn verify(&self) -> Result<(), Unusable> {
        match self.verify_once().await {
            // The store may have been added between the reads of the two databases.
            Err(Unusable::Wrong(_)) => self.verify_once().await,
            verdict => verdict,
        }
    }

    async fn verify_once(&self) -> Result<(), Unusable> {
        let verifying = async {
            let excerpt = excerpt(&self.connect, self.main.world()).await?;
            check_store(&self.main, &self.app, &self.name, &excerpt).await.map_err(Unusable::Wrong)
        };
        let verdict = within(self.world(), self.after(RESPONSE_TIMEOUT), Box::pin(verifying)).await;
        verdict.unwrap_or(Err(Unusable::Silent))
    }

    fn failure(&self, why: impl std::fmt::Display) -> BoxError {
        format!("{}: {why}", self.server.place()).into()
    }

    fn world(&self) -> &dyn World {
        &**self.main.world()
    }

    fn after(&self, time: Duration) -> Deadline {
        Deadline::after(self.world(), time)
    }
}

impl Database for WorkflowDatabase {
    fn place(&self) -> &str {
        self.server.place()
    }

    fn fingerprint(&self) -> u64 {
        self.fingerprint
    }

    fn check(&self) -> BoxFuture<'_, Result<(), BoxError>> {
        Box::pin(async { self.verify().await.map_err(|why| self.failure(why)) })
    }

    fn claim(&self) -> BoxFuture<'_, Result<Opened, Refused>> {
        Box::pin(async {
            let name = holder_name();
            let world = Arc::clone(self.main.world());
            // Messages between stores wait for the clocks of their servers, by which a recovery to a point in time goes.
            let connect = Arc::clone(&self.connect);
            let opening = Box::pin(Postgres::open_with_server_time(connect, &name, world));
            match within(self.world(), self.after(CLAIM_TIMEOUT), opening).await {
                Ok(Ok(engine)) => {
                    // Such a store exists for its rate, and a step of a workflow can spare a few milliseconds.
                    engine.pace_writes();
                    Ok(opened(engine))
                }
                Ok(Err(error @ OpenError::InUse { .. })) => {
                    let noting = Box::pin(announce_standby(&self.connect, self.world()));
                    drop(within(self.world(), self.after(RESPONSE_TIMEOUT), noting).await);
                    Err(Refused::InUse(self.failure(error)))
                }
                Ok(Err(error)) => Err(Refused::Failed(self.failure(error))),
                Err(_) => Err(Refused::Failed(self.failure(Unusable::Silent))),
            }
        })
    }

    fn is_wanted(&self) -> BoxFuture<'_, bool> {
        Box::pin(async {
            let asking = Box::pin(has_standby(&self.connect, self.world()));
            matches!(within(self.world(), self.after(RESPONSE_TIMEOUT), asking).await, Ok(Ok(true)))
        })
    }
}
