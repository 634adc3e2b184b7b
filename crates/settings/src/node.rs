//! The settings that all apps of one process share.

use crate::{
    Environment, Layers, Strictness,
    backups::BackupSettings,
    cluster::ClusterSettings,
    console::ConsoleSettings,
    feed::FeedSettings,
    listen::{self, Port},
    pod::PodSettings,
};
use outrigger_calls::without_secrets;
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::nodes::{Detection, HeartbeatSettings};
use std::{fmt, net::IpAddr, path::PathBuf, time::Duration};

pub use crate::store::{DataLocation, StoreDatabase, StoreHost};

/// The settings of a node. Data only.
#[derive(Clone, Debug, PartialEq)]
pub struct NodeSettings {
    /// Where the data is stored.
    pub data: DataLocation,
    /// The cluster that the data folder is to be a node of.
    pub cluster: ClusterSettings,
    /// How a Kubernetes pod gets its certificate for the store.
    pub pod: Option<PodSettings>,
    /// Which backend serves component types of external systems.
    pub components: ComponentsMode,
    /// The path of the companion, if it is not to be searched.
    pub components_program: Option<PathBuf>,
    /// Whether apps that bring no components get a store, a broker and the like.
    pub default_components: bool,
    /// The controller, if the resources come from it.
    pub feed: Option<FeedSettings>,
    /// Whether a secret that cannot be resolved is an error. With the controller it always is.
    pub requires_secrets: bool,
    /// Whether HTTP metrics have each request's path as a label, unless the configuration says otherwise.
    pub paths_as_labels: bool,
    /// Whether a warning about the files refuses a start or a reload.
    pub strictness: Strictness,
    /// Whether to start although work waits for a component that is gone.
    pub allows_leftovers: bool,
    /// Whether the node only looks at its store, and changes nothing there. A command sets it, and no flag.
    pub is_dry_run: bool,
    /// Whether the backlog of another namespace needs a token.
    pub has_private_backlog: bool,
    /// Whether readiness waits for the store.
    pub is_ready_with_store: bool,
    /// Whether an app id without a namespace finds only apps of the caller's namespace.
    pub has_strict_app_ids: bool,
    /// The schedule of backups.
    pub backups: Option<BackupSettings>,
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
    pub identity: IdentitySettings,
    /// The web console.
    pub console: ConsoleSettings,
    /// The room in the store for counts.
    pub history_bytes: u64,
}

/// The apps' identities towards other hosts, and the port for those hosts.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct IdentitySettings {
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
pub enum IdentitySource {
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
            port: Port::read(layers, "peer.port"),
            address: listen::address(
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
        let data = DataLocation::read(layers, cluster.credentials(), environment)?;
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
            is_dry_run: false,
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
            direct_port: Port::read(layers, "peer.direct-port").number,
            identity: IdentitySettings::read(layers)?,
            console: ConsoleSettings::read(layers)?,
            history_bytes: layers.bytes("history.size").unwrap_or_default(),
        })
    }
}
