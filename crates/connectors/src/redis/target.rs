//! The connection settings of a Redis component.

use crate::CONNECT_WITHIN;
use outrigger_resources::{Issue, Settings, spellings, type_catalog};
use redis::{
    Client, ClientTlsConfig, ConnectionAddr, ConnectionInfo, ErrorKind, IntoConnectionInfo,
    ProtocolVersion, RedisConnectionInfo, RedisResult, TlsCertificates, TlsMode,
    cluster::{ClusterClient, ClusterClientBuilder},
    io::tcp::TcpSettings,
    sentinel::{SentinelClientBuilder, SentinelServerType},
};
use std::{fmt, time::Duration};

/// Default response timeout.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(3);
/// How often a connection is tried again before a call fails.
const RETRIES: u32 = 3;
/// First and longest delay between these attempts.
const BACKOFF: (Duration, Duration) = (Duration::from_millis(50), Duration::from_millis(500));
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
pub(super) struct Target {
    /// See [`ConnectorContext::origin`](crate::ConnectorContext::origin).
    pub(super) origin: String,
    pub(super) kind: Kind,
    addresses: Vec<(String, u16)>,
    pub(super) user: Option<String>,
    password: Option<String>,
    sentinel_user: Option<String>,
    sentinel_password: Option<String>,
    pub(super) database: i64,
    pub(super) tls: Option<TlsMode>,
    identity: Option<ClientTlsConfig>,
    pub(super) connect_within: Duration,
    /// `None` for no limit.
    pub(super) answer_within: Option<Duration>,
    pub(super) retries: u32,
    pub(super) pauses: (Duration, Duration),
}

impl Target {
    /// Reads the settings that all components of this system have in common.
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
        if settings.switch("useEntraID")?.or(settings.switch("useAzureAD")?) == Some(true) {
            let wanted = "to be left out: this build signs in with redisUsername and redisPassword";
            return Err(settings.malformed("useEntraID", wanted));
        }
        crate::install_crypto_provider();
        let tls = match (settings.switch("enableTLS")?, settings.switch("insecureSkipTLSVerify")?) {
            (Some(true), Some(true)) => Some(TlsMode::Insecure),
            (Some(true), _) => Some(TlsMode::Secure),
            _ => None,
        };
        let own = |name| settings.text(name).map(str::to_owned);
        let identity = own("clientCert").zip(own("clientKey"));
        let pause =
            |name, otherwise| Ok::<_, Issue>(time(settings, name)?.flatten().unwrap_or(otherwise));
        let target = Self {
            origin,
            kind,
            addresses: addresses(settings)?,
            user: own("redisUsername"),
            password: own("redisPassword"),
            sentinel_user: own("sentinelUsername"),
            sentinel_password: own("sentinelPassword"),
            database: settings.integer("redisDB", 0..=1_000_000)?.unwrap_or_default(),
            tls,
            identity: identity.map(|(cert, key)| ClientTlsConfig {
                client_cert: cert.into_bytes(),
                client_key: key.into_bytes(),
            }),
            connect_within: pause("dialTimeout", CONNECT_WITHIN)?,
            answer_within: match (time(settings, "readTimeout")?, time(settings, "writeTimeout")?) {
                (None, None) => Some(RESPONSE_TIMEOUT),
                // Reads and writes share a connection, so the longer timeout applies.
                (read, write) => read.or(Some(Some(Duration::ZERO))).flatten().max(write.flatten()),
            },
            retries: match settings.integer("redisMaxRetries", -1..=100)? {
                Some(-1) => 0,
                None | Some(0) => RETRIES,
                Some(count) => u32::try_from(count).unwrap_or(RETRIES),
            },
            pauses: (
                pause("redisMinRetryInterval", BACKOFF.0)?,
                pause("redisMaxRetryInterval", BACKOFF.1)?,
            ),
        };
        if target.identity.is_some() && target.tls.is_some() && target.client().is_err() {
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

    /// The one server, or the first of several.
    pub(super) fn client(&self) -> RedisResult<Client> {
        let address = self.nodes().into_iter().next();
        let address = address.ok_or((ErrorKind::InvalidClientConfig, "no address"))?;
        let info = address.into_connection_info()?.set_tcp_settings(tcp());
        let info = info.set_redis_settings(self.login());
        match self.certificates() {
            Some(certificates) => Client::build_with_tls(info, certificates),
            None => Client::open(info),
        }
    }

    /// The server that Sentinel says is the primary.
    pub(super) async fn primary(&self, master: &str) -> RedisResult<Client> {
        let kind = SentinelServerType::Master;
        let mut builder = SentinelClientBuilder::new(self.nodes(), master, kind)?
            .set_client_to_redis_db(self.database)
            .set_client_to_redis_protocol(ProtocolVersion::RESP3)
            .set_client_to_redis_tcp_settings(tcp());
        if let Some(mode) = self.tls {
            builder =
                builder.set_client_to_redis_tls_mode(mode).set_client_to_sentinel_tls_mode(mode);
        }
        if let Some(certificates) = self.certificates() {
            builder = builder
                .set_client_to_redis_certificates(certificates.clone())
                .set_client_to_sentinel_certificates(certificates);
        }
        if let Some(user) = &self.user {
            builder = builder.set_client_to_redis_username(user);
        }
        if let Some(password) = &self.password {
            builder = builder.set_client_to_redis_password(password);
        }
        if let Some(user) = &self.sentinel_user {
            builder = builder.set_client_to_sentinel_username(user);
        }
        if let Some(password) = &self.sentinel_password {
            builder = builder.set_client_to_sentinel_password(password);
        }
        builder.build()?.async_get_client().await
    }

    /// All nodes of a cluster.
    pub(super) fn cluster(&self, answer_within: Option<Duration>) -> RedisResult<ClusterClient> {
        let mut builder = ClusterClientBuilder::new(self.nodes())
            .tcp_settings(tcp())
            .retries(self.retries)
            .connection_timeout(self.connect_within)
            .response_timeout(answer_within.unwrap_or(TIME_MAX))
            .overall_response_timeout(answer_within);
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

    fn login(&self) -> RedisConnectionInfo {
        let mut login = RedisConnectionInfo::default()
            .set_db(self.database)
            .set_protocol(ProtocolVersion::RESP3);
        if let Some(password) = &self.password {
            login = login.set_password(password);
            if let Some(user) = &self.user {
                login = login.set_username(user);
            }
        }
        login
    }

    fn nodes(&self) -> Vec<ConnectionAddr> {
        let node = |(host, port): &(String, u16)| match self.tls {
            None => ConnectionAddr::Tcp(host.clone(), *port),
            Some(mode) => ConnectionAddr::TcpTls {
                host: host.clone(),
                port: *port,
                insecure: mode == TlsMode::Insecure,
                tls_params: None,
            },
        };
        self.addresses.iter().map(node).collect()
    }

    fn certificates(&self) -> Option<TlsCertificates> {
        let identity = self.identity.clone().filter(|_| self.tls.is_some())?;
        Some(TlsCertificates { client_tls: Some(identity), root_cert: None })
    }
}

impl fmt::Debug for Target {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.kind, self.place())
    }
}

/// The same server with RESP2.
pub(super) fn older(client: &Client) -> RedisResult<Client> {
    let info: ConnectionInfo = client.get_connection_info().clone();
    let login = info.redis_settings().clone().set_protocol(ProtocolVersion::RESP2);
    Client::open(info.set_redis_settings(login))
}

fn tcp() -> TcpSettings {
    TcpSettings::default().set_nodelay(true)
}

fn addresses(settings: &Settings<'_>) -> Result<Vec<(String, u16)>, Issue> {
    let host = settings.required("redisHost")?;
    let port = settings.integer("redisPort", 1..=65_535)?.map(|port| port.to_string());
    let setting = |name: &str| match name {
        "redisHost" => Some(host.to_owned()),
        "port" => port.clone(),
        _ => None,
    };
    let found = type_catalog::addresses_in("state.redis", &setting);
    if found.is_empty() {
        return Err(settings.malformed("redisHost", "a host and a port, such as localhost:6379"));
    }
    Ok(found.into_iter().map(|at| (at.host, at.port)).collect())
}

/// A time, where a bare number counts milliseconds: `None` when it is not set, `Some(None)` for a negative one, which means
/// that there is no limit.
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
