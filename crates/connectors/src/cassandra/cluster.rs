//! The settings of a Cassandra cluster, the session with it, and its errors.

use crate::{CONNECT_WITHIN, ConnectorContext};
use aws_lc_rs::digest::{SHA256, digest};
use outrigger_calls::{BadTls, Trust};
use outrigger_kernel::{Deadline, Mono, World, within};
use outrigger_keyspace::StoreFault;
use outrigger_resources::{Issue, Settings, type_catalog};
use outrigger_state::{ApplyError, StoreStatus};
use rustls::{ClientConfig, pki_types::ServerName};
use scylla::{
    client::{
        execution_profile::ExecutionProfile, session::Session, session_builder::SessionBuilder,
    },
    errors::{DbError, ExecutionError, RequestAttemptError},
    policies::speculative_execution::SimpleSpeculativeExecutionPolicy,
    statement::{Consistency as Level, prepared::PreparedStatement},
};
use std::{
    error::Error,
    fmt::Display,
    sync::{
        Arc, OnceLock,
        atomic::{AtomicI64, Ordering::Relaxed},
    },
    time::Duration,
};
use tokio::sync::Mutex;

pub(super) const LEVELS: &str =
    "Any, One, Two, Three, Quorum, All, LocalOne, LocalQuorum or EachQuorum";
const REQUEST_TIMEOUT: Duration = Duration::from_secs(15);
/// The timeout of the first use, which may create the table.
const OPEN_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time a request is also sent to another node, since the first may have vanished.
const HEDGE_AFTER: Duration = Duration::from_millis(750);
/// How long a failed connect is remembered.
const FAILURE_TTL: Duration = Duration::from_millis(250);

/// The level of this name, also in the spelling of CQL.
pub(super) fn level(name: &str) -> Option<Level> {
    Some(match &*name.trim().replace('_', "").to_ascii_lowercase() {
        "any" => Level::Any,
        "one" => Level::One,
        "two" => Level::Two,
        "three" => Level::Three,
        "quorum" => Level::Quorum,
        "all" => Level::All,
        "localone" => Level::LocalOne,
        "localquorum" => Level::LocalQuorum,
        "eachquorum" => Level::EachQuorum,
        _ => return None,
    })
}

pub(super) struct Cluster {
    pub(super) world: Arc<dyn World>,
    pub(super) level: Level,
    pub(super) location: String,
    /// How messages name it.
    name: String,
    builder: SessionBuilder,
    keyspace: String,
    table: String,
    replicas: i64,
    open: OnceLock<Open>,
    /// Held while connecting: the last failure, and until when it stands.
    failure: Mutex<Option<(Mono, StoreFault)>>,
    last_timestamp: AtomicI64,
}

/// A session, which reconnects by itself, and its statements.
pub(super) struct Open {
    pub(super) session: Session,
    pub(super) get: PreparedStatement,
    pub(super) list: PreparedStatement,
    pub(super) set: PreparedStatement,
    pub(super) set_expiring: PreparedStatement,
    pub(super) delete: PreparedStatement,
}

/// Why a ping has failed.
#[derive(Debug, thiserror::Error)]
pub(super) enum PingError {
    #[error(transparent)]
    Connect(#[from] StoreFault),
    #[error("{cluster}: {error}")]
    Query { cluster: String, error: Box<ExecutionError> },
}

impl Cluster {
    pub(super) fn read(settings: &Settings<'_>, context: &ConnectorContext) -> Result<Self, Issue> {
        let host_list = settings.required("hosts")?;
        let port = settings.integer("port", 1..=65_535)?;
        let setting = |name: &str| match name {
            "hosts" => Some(host_list.to_owned()),
            "port" => port.map(|port| port.to_string()),
            _ => None,
        };
        let addresses = type_catalog::addresses_in("state.cassandra", &setting);
        let hosts: Vec<_> = addresses.iter().map(ToString::to_string).collect();
        let identifier = |name, default| match settings.text(name).map_or(default, str::trim) {
            text if text
                .bytes()
                .all(|byte| byte.is_ascii_alphanumeric() || b"_\"".contains(&byte)) =>
            {
                Ok(text.to_owned())
            }
            _ => Err(settings.malformed(name, "a name of letters, digits and _")),
        };

        let keyspace = identifier("keyspace", "dapr")?;
        let table = identifier("table", "items")?;
        let hedge =
            SimpleSpeculativeExecutionPolicy { max_retry_count: 2, retry_interval: HEDGE_AFTER };
        let profile = ExecutionProfile::builder().request_timeout(Some(REQUEST_TIMEOUT));
        let profile = profile.speculative_execution_policy(Some(Arc::new(hedge))).build();
        let mut builder = SessionBuilder::new()
            .known_nodes(&hosts)
            .connection_timeout(CONNECT_WITHIN)
            .keepalive_interval(Duration::from_secs(2))
            .keepalive_timeout(CONNECT_WITHIN)
            .keyspaces_to_fetch([
                keyspace.trim_matches('"').to_owned(),
                keyspace.to_ascii_lowercase(),
            ])
            .default_execution_profile_handle(profile.into_handle());
        if let Some((user, password)) = settings.text("username").zip(settings.text("password")) {
            builder = builder.user(user, password);
        }

        if let Some(name) = settings.text("localDatacenter") {
            builder = builder.prefer_datacenter(name.to_owned());
        }
        if settings.switch("enableHostVerification")? == Some(true) {
            let tls = tls(addresses.into_iter().map(|address| address.host))
                .map_err(|why| settings.unusable("enableHostVerification", &why.to_string()))?;
            builder = builder.tls_context(Some(tls));
        }

        let level = settings.text("consistency").map_or(Some(Level::All), level);
        Ok(Self {
            world: Arc::clone(&context.world),
            level: level.ok_or_else(|| settings.malformed("consistency", LEVELS))?,
            location: format!("{keyspace}.{table} of Cassandra at {}", hosts.join(", ")),
            name: format!("Cassandra at {} {}", hosts.join(", "), context.origin()),
            replicas: settings.integer("replicationFactor", 1..=100)?.unwrap_or(1),
            builder,
            keyspace,
            table,
            open: OnceLock::new(),
            failure: Mutex::default(),
            last_timestamp: AtomicI64::new(0),
        })
    }

    /// Connects at the first use.
    pub(super) async fn open(&self) -> Result<&Open, StoreFault> {
        if let Some(open) = self.open.get() {
            return Ok(open);
        }
        let mut failure = self.failure.lock().await;
        if let Some(open) = self.open.get() {
            return Ok(open);
        }
        if let Some((until, fault)) = &*failure
            && self.world.mono() < *until
        {
            return Err(fault.clone());
        }

        let deadline = Deadline::after(&*self.world, OPEN_TIMEOUT);
        let fault = match within(&*self.world, deadline, Box::pin(self.connect())).await {
            Ok(Ok(open)) => return Ok(self.open.get_or_init(|| open)),
            Ok(Err(error)) => self.unread(&error),
            Err(_) => self.unread(&"it did not answer in time"),
        };
        *failure = Some((self.world.mono().plus(FAILURE_TTL), fault.clone()));
        Err(fault)
    }

    async fn connect(&self) -> Result<Open, Box<dyn Error + Send + Sync>> {
        let Self { keyspace, replicas, .. } = self;
        let session = self.builder.build().await?;
        let table = format!("{keyspace}.{}", self.table);
        let select = format!("SELECT key, value, TTL(value) FROM {table}");

        // A user who may not create anything can use a table that exists.
        if session.prepare(&*select).await.is_err() {
            let replication =
                format!("{{'class': 'SimpleStrategy', 'replication_factor': {replicas}}}");
            let create = format!(
                "CREATE KEYSPACE IF NOT EXISTS {keyspace} WITH REPLICATION = {replication}"
            );
            let created = session.query_unpaged(create, ()).await;
            let create = format!(
                "CREATE TABLE IF NOT EXISTS {table} (key text, value blob, PRIMARY KEY (key))"
            );

            // Two nodes that create a table at once give it different ids, and one of the two is dropped with its rows.
            let id = uuid::Uuid::from_slice(&digest(&SHA256, table.as_bytes()).as_ref()[..16])?;
            let made = match session.query_unpaged(format!("{create} WITH ID = {id}"), ()).await {
                Err(ExecutionError::LastAttemptError(RequestAttemptError::DbError(
                    DbError::SyntaxError | DbError::Invalid | DbError::ConfigError,
                    _,
                ))) => session.query_unpaged(create, ()).await,
                made => made,
            };
            if let Err(error) = made {
                return Err(created.err().unwrap_or(error).into());
            }
        }

        let insert = format!("INSERT INTO {table} (key, value) VALUES (?, ?)");
        Ok(Open {
            get: prepare(&session, format!("{select} WHERE key = ?")).await?,
            list: prepare(&session, select).await?,
            set_expiring: prepare(&session, format!("{insert} USING TTL ?")).await?,
            set: prepare(&session, insert).await?,
            delete: prepare(&session, format!("DELETE FROM {table} WHERE key = ?")).await?,
            session,
        })
    }

    pub(super) async fn ping(&self) -> Result<(), PingError> {
        let session = &self.open().await?.session;
        let answer =
            session.query_unpaged("SELECT key FROM system.local WHERE key = 'local'", ()).await;
        answer.map(drop).map_err(|error| PingError::Query {
            cluster: self.name.clone(),
            error: Box::new(error),
        })
    }

    /// The time of a write in microseconds, later than all before it.
    pub(super) fn timestamp(&self) -> i64 {
        self.last_timestamp.fetch_max(self.world.wall_us().cast_signed(), Relaxed);
        self.last_timestamp.fetch_add(1, Relaxed)
    }

    pub(super) fn unread(&self, error: &dyn Display) -> StoreFault {
        let error = error.to_string();
        let hint = match error.contains("pool is broken") {
            true => {
                " (nodes are reached at the addresses that they advertise, which may differ from hosts)"
            }
            false => "",
        };
        StoreFault::Unavailable(format!("{}: {error}{hint}", self.name))
    }

    /// A write may have been sent to several nodes, so the error of one rarely shows that it had no effect.
    pub(super) fn unwritten(&self, error: &ExecutionError) -> ApplyError {
        let message = format!("{}: {error}", self.name);
        match error {
            ExecutionError::LastAttemptError(RequestAttemptError::DbError(
                DbError::Invalid,
                why,
            )) if why.contains("does not exist") || why.contains("unconfigured") => {
                self.unread(error).into()
            }
            ExecutionError::LastAttemptError(RequestAttemptError::DbError(DbError::Invalid, _)) => {
                ApplyError::Status(StoreStatus { grpc: 3, http: 400, message, may_retry: false })
            }
            ExecutionError::EmptyPlan => {
                self.unread(&"no node is known; is localDatacenter right?").into()
            }
            _ => StoreFault::Unknown(format!(
                "{message} (the error of the last node that was asked)"
            ))
            .into(),
        }
    }
}

async fn prepare(
    session: &Session,
    text: String,
) -> Result<PreparedStatement, scylla::errors::PrepareError> {
    let mut statement = session.prepare(text).await?;
    statement.set_is_idempotent(true);
    Ok(statement)
}

/// TLS that trusts the authorities of the system. The driver knows a node only by its address, so a certificate for one of the
/// names among `hosts` is accepted too.
fn tls(hosts: impl Iterator<Item = String>) -> Result<Arc<ClientConfig>, BadTls> {
    let names = hosts.filter_map(|host| ServerName::try_from(host).ok());
    let names = names.filter(|name| matches!(name, ServerName::DnsName(_))).collect();
    Trust::system_now()?.or_names(names).config().map(Arc::new)
}
