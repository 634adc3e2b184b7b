//! The connection settings of a Redis component.

use crate::CONNECT_WITHIN;
use outrigger_resources::{Issue, Settings, spellings, type_catalog};
use redis::{
    Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, ErrorKind, IntoConnectionInfo,
    ProtocolVersion, RedisConnectionInfo, RedisResult, TlsCertificates, TlsMode,
    cluster::{ClusterClient, ClusterClientBuilder},
    io::tcp::TcpSettings,
};
use std::{fmt, time::Duration};

/// Default response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// Default number of connect retries before a call fails.
const RETRIES: u32 = 3;
/// First and longest delay between these attempts.
const RETRY_DELAY_MIN: Duration = Duration::from_millis(50);
const RETRY_DELAY_MAX: Duration = Duration::from_millis(500);
/// Upper bound of all durations.
const TIME_MAX: Duration = Duration::from_secs(3_600);

/// How the servers are arranged.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum Kind {
    /// One server.
    Single,
    /// Sentinels, which know the primary called `master`.
    Sentinel { master: String },
    /// Redis Cluster.
    Cluster,
}

/// The addresses and credentials of a server, or of several.
#[derive(Clone)]
pub(super) struct RedisTarget {
    /// See [`ConnectorContext::origin`](crate::ConnectorContext::origin).
    pub(super) origin: String,
    pub(super) kind: Kind,
    pub(super) addresses: Vec<Address>,
    pub(super) user: Option<String>,
    password: Option<String>,
    sentinel_user: Option<String>,
    sentinel_password: Option<String>,
    pub(super) database: i64,
    pub(super) tls: Option<TlsMode>,
    identity: Option<ClientTlsConfig>,
    pub(super) connect_timeout: Duration,
    /// `None` for no limit.
    pub(super) response_timeout: Option<Duration>,
    pub(super) retries: u32,
    pub(super) retry_delay_min: Duration,
    pub(super) retry_delay_max: Duration,
}

impl RedisTarget {
    /// Reads the settings that all Redis components have in common.
    pub(super) fn read(settings: &Settings<'_>, origin: String) -> Result<Self, Issue> {
        let cluster = match settings.text("redisType").map(str::to_ascii_lowercase).as_deref() {
            None | Some("node") => false,
            Some("cluster") => true,
            Some(_) => return Err(settings.malformed("redisType", "node or cluster")),
        };
        let kind = match settings.switch("failover")? {
            Some(true) => {
                Kind::Sentinel { master: settings.required("sentinelMasterName")?.to_owned() }
            }
            _ if cluster => Kind::Cluster,
            _ => Kind::Single,
        };
        crate::install_crypto_provider();

        let tls = match (settings.switch("enableTLS")?, settings.switch("insecureSkipTLSVerify")?) {
            (Some(true), Some(true)) => Some(TlsMode::Insecure),
            (Some(true), _) => Some(TlsMode::Secure),
            _ => None,
        };
        let text = |name| settings.text(name).map(str::to_owned);
        let identity = text("clientCert").zip(text("clientKey"));
        if text("clientCert").or(text("clientKey")).is_some()
            && (identity.is_none() || tls.is_none())
        {
            tracing::warn!(
                "clientCert and clientKey have an effect only together, and with enableTLS {origin}"
            );
        }

        let duration =
            |name, default| Ok::<_, Issue>(time(settings, name)?.flatten().unwrap_or(default));
        let target = Self {
            database: database(settings, &kind, &origin)?,
            origin,
            kind,
            addresses: addresses(settings)?,
            user: text("redisUsername"),
            password: text("redisPassword"),
            sentinel_user: text("sentinelUsername"),
            sentinel_password: text("sentinelPassword"),
            tls,
            identity: identity.map(|(cert, key)| ClientTlsConfig {
                client_cert: cert.into_bytes(),
                client_key: key.into_bytes(),
            }),
            connect_timeout: duration("dialTimeout", CONNECT_WITHIN)?,
            response_timeout: match (
                time(settings, "readTimeout")?,
                time(settings, "writeTimeout")?,
            ) {
                (None, None) => Some(RESPONSE_TIMEOUT),
                // Reads and writes share a connection, so the longer timeout applies.
                (read, write) => read.flatten().max(write.flatten()),
            },
            retries: match settings.integer("redisMaxRetries", -1..=100)? {
                Some(-1) => 0,
                None | Some(0) => RETRIES,
                Some(count) => u32::try_from(count).unwrap_or(RETRIES),
            },
            retry_delay_min: duration("redisMinRetryInterval", RETRY_DELAY_MIN)?,
            retry_delay_max: duration("redisMaxRetryInterval", RETRY_DELAY_MAX)?,
        };
        if target.identity.is_some() && target.tls.is_some() && target.client(None).is_err() {
            let wanted = "a certificate in PEM form, and clientKey its key in PEM form";
            return Err(settings.malformed("clientCert", wanted));
        }
        Ok(target)
    }

    /// The addresses, for messages.
    pub(super) fn place(&self) -> String {
        let written = self.addresses.iter().map(|(host, port)| format!("{host}:{port}"));
        written.collect::<Vec<_>>().join(", ")
    }

    /// A client for the server at `address`; without one, for the single server or the first of several.
    pub(super) fn client(&self, address: Option<&Address>) -> RedisResult<Client> {
        // The keys of a cluster are in its database 0, as with Dapr, and its nodes refuse to select another.
        let database = if self.kind == Kind::Cluster { 0 } else { self.database };
        let login = login(self.user.as_deref(), self.password.as_deref()).set_db(database);
        self.client_with(address.or(self.addresses.first()), login)
    }

    /// A client for the sentinel at `address`.
    pub(super) fn sentinel(&self, address: &Address) -> RedisResult<Client> {
        let login = login(self.sentinel_user.as_deref(), self.sentinel_password.as_deref());
        self.client_with(Some(address), login)
    }

    fn client_with(
        &self,
        address: Option<&Address>,
        login: RedisConnectionInfo,
    ) -> RedisResult<Client> {
        let address = self.node(address.ok_or((ErrorKind::InvalidClientConfig, "no address"))?);
        let info = address.into_connection_info()?.set_tcp_settings(tcp());
        let info = info.set_redis_settings(login);
        match self.certificates() {
            Some(certificates) => Client::build_with_tls(info, certificates),
            None => Client::open(info),
        }
    }

    /// A client for all nodes of the cluster that `seed` belongs to.
    pub(super) fn cluster(
        &self,
        seed: &Address,
        response_timeout: Option<Duration>,
    ) -> RedisResult<ClusterClient> {
        let mut builder = ClusterClientBuilder::new([self.node(seed)])
            .tcp_settings(tcp())
            .retries(self.retries)
            // Connecting must succeed in time although one node is silent.
            .connection_timeout(self.connect_timeout / 2)
            .response_timeout(response_timeout.unwrap_or(TIME_MAX))
            .overall_response_timeout(response_timeout);
        if let Some(user) = &self.user {
            builder = builder.username(user);
        }

        if let Some(password) = &self.password {
            builder = builder.password(password);
        }
        if let Some(mode) = self.tls {
            builder = builder.tls(mode);
        }
        match self.certificates() {
            Some(certificates) => builder.certs(certificates).build(),
            None => builder.build(),
        }
    }

    fn node(&self, (host, port): &Address) -> ConnectionAddr {
        match self.tls {
            None => ConnectionAddr::Tcp(host.clone(), *port),
            Some(mode) => ConnectionAddr::TcpTls {
                host: host.clone(),
                port: *port,
                insecure: mode == TlsMode::Insecure,
                tls_params: None,
            },
        }
    }

    fn certificates(&self) -> Option<TlsCertificates> {
        match (self.tls, &self.identity) {
            (Some(_), Some(identity)) => {
                Some(TlsCertificates { client_tls: Some(identity.clone()), root_cert: None })
            }
            _ => None,
        }
    }
}

impl fmt::Debug for RedisTarget {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.kind, self.place())
    }
}

/// A client for the same server that speaks RESP2.
pub(super) fn with_resp2(client: &Client) -> RedisResult<Client> {
    let info: ConnectionInfo = client.get_connection_info().clone();
    let login = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP2);
    Client::open(info.set_redis_settings(login))
}

fn login(user: Option<&str>, password: Option<&str>) -> RedisConnectionInfo {
    let login = RedisConnectionInfo::default().set_protocol(ProtocolVersion::RESP3);
    match (user, password) {
        (Some(user), Some(password)) => login.set_username(user).set_password(password),
        (None, Some(password)) => login.set_password(password),
        (_, None) => login,
    }
}

/// The system must not go on sending the writes of a connection that was given up, since they would replace later ones.
fn tcp() -> TcpSettings {
    TcpSettings::default().set_nodelay(true).set_linger_time(std::time::Duration::ZERO)
}

fn database(settings: &Settings<'_>, kind: &Kind, origin: &str) -> Result<i64, Issue> {
    let database = settings.integer("redisDB", 0..=1_000_000)?.unwrap_or_default();
    if *kind == Kind::Cluster && database != 0 {
        tracing::warn!("redisDB has no effect in a cluster, where the database 0 is used {origin}");
    }
    Ok(database)
}

fn addresses(settings: &Settings<'_>) -> Result<Vec<Address>, Issue> {
    let host = settings.required("redisHost")?;
    let port = settings.integer("redisPort", 1..=65_535)?.map(|port| port.to_string());
    let setting = |name: &str| match name {
        "redisHost" => Some(host.to_owned()),
        "redisPort" => port.clone(),
        _ => None,
    };
    let addresses = type_catalog::addresses_in("state.redis", &setting);
    if addresses.is_empty() {
        return Err(settings.malformed("redisHost", "a host and a port, such as localhost:6379"));
    }
    Ok(addresses.into_iter().map(|at| (at.host, at.port)).collect())
}

/// A duration setting; a bare number counts milliseconds. `None` if it is not set, `Some(None)` if it is negative,
/// which means no limit.
fn time(settings: &Settings<'_>, name: &'static str) -> Result<Option<Option<Duration>>, Issue> {
    let Some(text) = settings.text(name) else { return Ok(None) };
    if text.trim().starts_with('-') {
        return Ok(Some(None));
    }
    match spellings::duration_or(text, Duration::from_millis(1)) {
        Ok(Duration::ZERO) => Ok(None),
        Ok(time) if time <= TIME_MAX => Ok(Some(Some(time))),
        _ => Err(settings.malformed(name, "a time up to an hour, such as 3s")),
    }
}

/// A host and a port.
pub(super) type Address = (String, u16);
