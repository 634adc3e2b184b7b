//! The settings that all apps of one process share.

use super::{
    Environment, Layers,
    app::Port,
    backups::BackupSettings,
    cluster::{self, ClusterSettings},
    console::ConsoleSettings,
    data_dir,
    feed::FeedSettings,
    pod::PodSettings,
};
use crate::check::Strictness;
use outrigger_calls::without_secrets;
use outrigger_command::failure::{Exit, Failure};
use outrigger_connectors::build_features::POSTGRES;
use outrigger_coordination::nodes::{Detection, HeartbeatSettings};
use outrigger_engine_raft::tls::Credentials;
use std::{fmt, net::IpAddr, path::PathBuf, time::Duration};

/// The settings of a node. Data only.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSettings {
    /// Where the data is stored.
    pub data: DataLocation,
    /// The cluster that the data folder is to be a node of.
    pub(crate) cluster: ClusterSettings,
    /// How a Kubernetes pod gets its certificate for the store.
    pub(crate) pod: Option<PodSettings>,
    /// Which backend serves component types of external systems.
    pub components: ComponentsMode,
    /// The path of the companion, if it is not to be searched.
    pub(crate) components_program: Option<PathBuf>,
    /// Whether apps that bring no components get a store, a broker and the like.
    pub default_components: bool,
    /// The controller, if the resources come from it.
    pub(crate) feed: Option<FeedSettings>,
    /// Whether a secret that cannot be resolved is an error. With the controller it always is.
    pub(crate) requires_secrets: bool,
    /// Whether HTTP metrics have each request's path as a label, unless the configuration says otherwise.
    pub paths_as_labels: bool,
    /// Whether a warning about the files refuses a start or a reload.
    pub(crate) strictness: Strictness,
    /// Whether to start although work waits for a component that is gone.
    pub(crate) allows_leftovers: bool,
    /// Whether the backlog of another namespace needs a token.
    pub(crate) has_private_backlog: bool,
    /// Whether readiness waits for the store.
    pub(crate) is_ready_with_store: bool,
    /// Whether an app id without a namespace finds only apps of the caller's namespace.
    pub(crate) has_strict_app_ids: bool,
    /// The schedule of backups.
    pub(crate) backups: Option<BackupSettings>,
    /// Whether to follow changes of resource files.
    pub reload: bool,
    /// Time between full comparisons of resources.
    pub reload_interval: Duration,
    /// Time that work in flight gets at shutdown.
    pub grace: Duration,
    /// Time to go on serving after the first signal.
    pub block: Option<Duration>,
    /// Bytes that all bodies in memory may take together.
    pub body_memory: usize,
    /// Heartbeats and failure detection among the processes that share the data folder.
    pub heartbeat_settings: HeartbeatSettings,
    /// The port for direct calls of the runtimes that share the store; 0 for any free one.
    pub direct_port: u16,
    /// The apps' identities towards other hosts.
    pub(crate) identity: IdentitySettings,
    /// The web console.
    pub(crate) console: ConsoleSettings,
    /// The room in the store for counts.
    pub(crate) history_bytes: u64,
}

/// The apps' identities towards other hosts, and the port for those hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct IdentitySettings {
    /// Whether identities are enabled; `None` if not set.
    pub enabled: Option<bool>,
    /// Where certificates come from.
    pub source: IdentitySource,
    /// Trust domain of a newly created authority.
    pub trust_domain: String,
    /// Lifetime of the certificates issued here, and whether it was set explicitly.
    pub ttl: (Duration, bool),
    /// Allowed clock skew, and whether it was set explicitly.
    pub skew: (Duration, bool),
    /// The port for other hosts.
    pub port: Port,
    /// Its address.
    pub address: IpAddr,
}

/// Where certificates come from.
#[derive(Clone, PartialEq, Eq)]
pub(crate) enum IdentitySource {
    /// Not set; the authority in the data folder, if identity is on at all.
    Unset,
    /// The authority in the data folder.
    Local,
    /// The authority of another runtime.
    Joined {
        /// Its host and port.
        at: (String, u16),
        /// The join token, needed for the first start.
        token: Option<String>,
    },
    /// Files in this folder.
    Files(PathBuf),
}

impl fmt::Debug for IdentitySource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the token.
        match self {
            Self::Unset => f.write_str("Unset"),
            Self::Local => f.write_str("Local"),
            Self::Joined { at: (host, port), .. } => write!(f, "Joined({host}:{port})"),
            Self::Files(folder) => write!(f, "Files({})", folder.display()),
        }
    }
}

impl IdentitySettings {
    fn read(layers: &Layers) -> Result<Self, Failure> {
        let source = match (layers.text("identity.dir"), layers.text("identity.ca")) {
            (Some(_), Some(_)) => {
                let what = "an identity comes from files or from an authority, not from both";
                return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                    .at(layers.origin("identity.dir"))
                    .help("give --identity-dir or --ca"));
            }
            (Some(folder), None) => IdentitySource::Files(PathBuf::from(folder)),
            (None, Some("local")) => IdentitySource::Local,
            (None, Some(at)) => IdentitySource::Joined {
                at: authority_at(at, &layers.origin("identity.ca"))?,
                token: layers.owned("identity.join-token"),
            },
            (None, None) => IdentitySource::Unset,
        };
        let time = |key| (layers.duration(key).unwrap_or_default(), layers.is_set(key));
        let enabled = layers.text("mtls.enabled").map(|_| layers.switch("mtls.enabled"));
        Ok(Self {
            enabled,
            source,
            trust_domain: layers.owned("identity.trust-domain").unwrap_or_default(),
            ttl: time("identity.certificate-ttl"),
            skew: time("identity.clock-skew"),
            port: layers.served_port("peer.port"),
            address: super::app::address(
                layers,
                "peer.listen-address",
                layers.text("peer.listen-address").unwrap_or_default(),
            )?,
        })
    }
}

/// Host and port of `https://host:port`.
pub fn authority_at(text: &str, origin: &str) -> Result<(String, u16), Failure> {
    let rest = text.strip_prefix("https://").unwrap_or(text).trim_end_matches('/');
    let parts = rest.rsplit_once(':').and_then(|(host, port)| {
        let port = port.parse().ok().filter(|port| *port != 0)?;
        let host = host.trim_start_matches('[').trim_end_matches(']');
        let fits = !host.is_empty() && !host.contains(['/', '@', '?', '#']);
        fits.then(|| (host.to_owned(), port))
    });
    parts.ok_or_else(|| {
        let what = format!("{:?} is not a valid address of a certificate authority", without_secrets(text));
        Failure::new("OUTR-0001", Exit::Usage, what)
            .at(origin)
            .help("give https://host:port of the runtime that has it (its --dapr-internal-grpc-port), or local")
    })
}

/// Where the data is stored.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum DataLocation {
    /// In memory; lost at exit.
    Memory,
    /// In this folder.
    Folder(PathBuf),
    /// In the data folder of another host.
    Host(StoreHost),
    /// In a PostgreSQL database.
    Database(StoreDatabase),
}

/// A PostgreSQL database that stores the data.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreDatabase {
    /// The connection string.
    pub url: String,
    /// The folder with the sockets of the local processes that share the database.
    pub folder: PathBuf,
}

impl StoreDatabase {
    /// The database in the settings, if they name one.
    pub fn of(layers: &Layers, environment: &Environment) -> Option<Result<Self, Failure>> {
        let url = layers.text("data.store").filter(|store| is_postgres(store))?;
        Some(Self::read(url, layers, environment))
    }

    fn read(url: &str, layers: &Layers, environment: &Environment) -> Result<Self, Failure> {
        if cfg!(not(feature = "postgres")) {
            return Err(without_postgres());
        }
        let (rest, _) = url.split_once('?').unwrap_or((url, ""));
        let place = rest.rsplit_once('@').map_or(rest, |(_, place)| place);
        let place = place.rsplit_once("//").map_or(place, |(_, place)| place);
        let name: String =
            place.chars().map(|c| if c.is_ascii_alphanumeric() { c } else { '-' }).collect();
        let stores = data_dir::choose(layers.text("data.dir"), environment)?.join("stores");
        Ok(Self { url: url.to_owned(), folder: stores.join(format!("postgres_{name}")) })
    }

    /// The same database, for a runtime with the data folder `data`.
    pub fn beside(self, data: &std::path::Path) -> Self {
        let folder = data.join("stores").join(self.folder.file_name().unwrap_or_default());
        Self { folder, ..self }
    }
}

/// The refusal of a store in PostgreSQL by a build that has left it out.
pub fn without_postgres() -> Failure {
    Failure::new("OUTR-0012", Exit::Usage, "a store in PostgreSQL is not available")
        .at("--store")
        .why(POSTGRES.cause())
        .help(POSTGRES.remedy())
}

impl fmt::Debug for StoreDatabase {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the URL, which may hold a password.
        write!(f, "StoreDatabase({})", self.folder.display())
    }
}

/// The host that has the data folder, the hosts that may hold a database, or the nodes of a cluster.
#[derive(Clone, PartialEq, Eq)]
pub struct StoreHost {
    /// The addresses, each as `host:port`.
    pub addresses: Vec<String>,
    /// The credentials, for a cluster.
    pub secret: Option<Credentials>,
    /// The join token, needed for the first start.
    pub token: Option<String>,
    /// Allowed clock skew.
    pub skew: Duration,
    /// The local folder for this store's certificate and sockets.
    pub folder: PathBuf,
}

impl StoreHost {
    /// Parses `outrigger://host[:port]`, or several addresses with commas.
    fn read(
        text: &str,
        secret: Option<Credentials>,
        layers: &Layers,
        environment: &Environment,
    ) -> Result<Self, Failure> {
        let origin = layers.origin("data.store");
        if layers.switch("data.ephemeral") {
            let what = "data is in memory or in a store, not in both";
            return Err(Failure::new("OUTR-0001", Exit::Usage, what)
                .at(origin)
                .help("give --store or --ephemeral"));
        }
        let unusable = || {
            // A connection string such as `host=db password=..` is not quoted at all.
            let shown = without_secrets(text);
            let shown = if shown.contains('=') { "(hidden)" } else { &shown };
            Failure::new("OUTR-0001", Exit::Usage, format!("{shown:?} is not a store"))
                .at(&origin)
                .help("give outrigger://HOST:PORT, where PORT is the port for other hosts (50002 unless it was changed), or postgres://USER@HOST/DATABASE")
        };
        let addresses =
            text.strip_prefix("outrigger://").and_then(cluster::addresses).ok_or_else(unusable)?;
        let stores = data_dir::choose(layers.text("data.dir"), environment)?.join("stores");
        let folder_of = |address: &String| stores.join(folder_name(address));
        // The certificate is found again if the list has changed.
        let known = addresses.iter().map(folder_of).find(|folder| folder.exists());
        Ok(Self {
            folder: known.unwrap_or_else(|| folder_of(&addresses[0])),
            addresses,
            secret,
            token: layers.owned("identity.join-token"),
            skew: layers.duration("identity.clock-skew").unwrap_or_default(),
        })
    }

    /// Links the names of the other addresses to the folder, so that it is found after its own address has left the list.
    pub(crate) fn link_folder(&self) {
        let Some(own) = self.folder.file_name() else { return };
        for address in &self.addresses {
            // A name that exists stays as it is.
            drop(std::os::unix::fs::symlink(own, self.folder.with_file_name(folder_name(address))));
        }
    }
}

/// The name of the local folder for the store at `address`.
fn folder_name(address: &str) -> String {
    let (host, port) = cluster::host_and_port(address);
    format!("{}_{port}", host.replace(':', "-"))
}

impl fmt::Display for StoreHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "outrigger://{}", self.addresses.join(","))
    }
}

impl fmt::Debug for StoreHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        // Omit the token.
        write!(f, "StoreHost({self})")
    }
}

fn is_postgres(store: &str) -> bool {
    store.starts_with("postgres://") || store.starts_with("postgresql://")
}

/// Which backend serves component types of external systems.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ComponentsMode {
    /// The real system, unless its address is loopback and nothing listens there; then the embedded store.
    Auto,
    /// The real system, or fail at start.
    Real,
    /// The embedded store.
    Embedded,
}

impl NodeSettings {
    /// The typed view of `layers`. `mode` is used where none is set.
    ///
    /// # Errors
    /// When no data folder can be determined, or the identity settings conflict.
    pub fn read(
        layers: &Layers,
        environment: &Environment,
        mode: ComponentsMode,
    ) -> Result<Self, Failure> {
        let mode = match layers.text("components.mode") {
            Some("auto") => ComponentsMode::Auto,
            Some("real") => ComponentsMode::Real,
            Some("embedded") => ComponentsMode::Embedded,
            _ => mode,
        };
        let cluster = ClusterSettings::read(layers)?;
        let data = match (layers.text("data.store"), layers.switch("data.ephemeral")) {
            (Some(url), false) if is_postgres(url) => {
                DataLocation::Database(StoreDatabase::read(url, layers, environment)?)
            }
            (Some(store), _) => DataLocation::Host(StoreHost::read(
                store,
                cluster.credentials(),
                layers,
                environment,
            )?),
            (None, true) => DataLocation::Memory,
            (None, false) => {
                DataLocation::Folder(data_dir::choose(layers.text("data.dir"), environment)?)
            }
        };
        let second = Duration::from_secs(1);
        Ok(Self {
            pod: PodSettings::read(layers, &data, environment)?,
            backups: BackupSettings::read(layers, &data)?,
            data,
            cluster,
            components: mode,
            components_program: layers.text("components.program").map(PathBuf::from),
            default_components: layers.switch("resources.default-components"),
            feed: FeedSettings::read(layers)?,
            requires_secrets: layers.switch("resources.require-secrets"),
            paths_as_labels: false,
            strictness: Strictness::of(layers),
            allows_leftovers: layers.switch("resources.allow-leftovers"),
            has_private_backlog: layers.switch("cluster.private-backlog"),
            is_ready_with_store: layers.switch("data.ready-with-store"),
            has_strict_app_ids: layers.switch("peer.strict-app-ids"),
            reload: layers.switch("reload.enabled"),
            reload_interval: layers.duration("reload.interval").unwrap_or_default().max(second),
            grace: layers.duration("shutdown.grace").unwrap_or_default(),
            block: layers.duration("shutdown.block").filter(|time| !time.is_zero()),
            body_memory: layers
                .bytes("limits.body-memory")
                .and_then(|bytes| usize::try_from(bytes).ok())
                .unwrap_or(usize::MAX),
            heartbeat_settings: match layers.duration("peer.suspect-after") {
                // Adaptive detection, from the intervals between heartbeats.
                None => HeartbeatSettings::default(),
                Some(silence) => HeartbeatSettings {
                    detection: Detection::TimeOut(silence),
                    ..HeartbeatSettings::default()
                },
            },
            direct_port: layers.served_port("peer.direct-port").number,
            identity: IdentitySettings::read(layers)?,
            console: ConsoleSettings::read(layers)?,
            history_bytes: layers.bytes("history.size").unwrap_or_default(),
        })
    }
}
