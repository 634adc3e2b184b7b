//! The settings of one app's sidecar.

use crate::{Environment, Layers, feed::FeedSettings, listen::address};
use outrigger_command::failure::{Exit, Failure};
use outrigger_coordination::Profile;
use outrigger_gateway::{BadNetwork, GatewaySettings};
use outrigger_server::{AdminToken, AppConnection, AppHealthCheck, Settings};
use std::{net::IpAddr, path::PathBuf, time::Duration};

pub use crate::listen::Port;

/// The settings of one app. Data only.
#[derive(Clone, Debug)]
pub struct AppSettings {
    /// Name under which other apps reach it.
    pub id: String,
    /// Its namespace; empty for none.
    pub namespace: String,
    /// How to reach the app; `None` if it only makes calls. Its port may still have to be detected.
    pub channel: Option<AppConnection>,
    /// Token sent to the app with every call.
    pub app_token: Option<String>,
    /// The weight, zone and version that the registry shows.
    pub profile: Profile,
    /// Where its APIs are served.
    pub ports: PortSettings,
    /// The settings of its API.
    pub api: Settings,
    /// Resource folders and files.
    pub resources: Vec<PathBuf>,
    /// Files of kind Configuration; later ones win.
    pub configuration: Vec<PathBuf>,
    /// Its own environment variables, which override those of the process.
    pub environment: Environment,
    /// Its working directory; empty for that of the process.
    pub folder: PathBuf,
    /// Its settings as a gateway, if it is one.
    pub gateway: Option<GatewaySettings>,
}

/// Where the APIs of an app are served.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct PortSettings {
    /// The HTTP API.
    pub http: Port,
    /// The gRPC API.
    pub grpc: Port,
    /// Health and metadata only, when on.
    pub public: Option<Port>,
    /// Metrics, when on.
    pub metrics: Option<Port>,
    /// Addresses of the APIs.
    pub addresses: Vec<IpAddr>,
    /// Address of the public port.
    pub public_address: IpAddr,
    /// Address of the metrics port.
    pub metrics_address: IpAddr,
    /// Folder for Unix sockets, instead of ports.
    pub sockets: Option<PathBuf>,
}

impl AppSettings {
    /// The typed view of `layers`. With `is_called`, the app gets a channel even if it has no
    /// configured port.
    ///
    /// # Errors
    /// When a value is out of range, or the variable of a secret is misspelt; the failure names where it was set.
    pub fn read(layers: &Layers, default_id: &str, is_called: bool) -> Result<Self, Failure> {
        layers.check_secrets()?;
        let paths = |key| layers.list(key).into_iter().map(PathBuf::from).collect();
        let (resources, configuration) = match FeedSettings::read(layers)? {
            Some(feed) => (vec![feed.folder.clone()], feed.configuration_files()),
            None => (paths("resources.paths"), paths("config.paths")),
        };
        let has_channel = is_called || layers.port("app.port").is_some();
        Ok(Self {
            id: app_id(layers, default_id)?,
            namespace: layers.text("namespace").unwrap_or_default().to_owned(),
            channel: has_channel.then(|| connection(layers)),
            app_token: layers.owned("app.api-token"),
            profile: profile(layers)?,
            ports: ports(layers)?,
            api: api(layers),
            resources,
            configuration,
            environment: Environment::default(),
            folder: PathBuf::new(),
            gateway: None,
        })
    }

    /// The settings of a gateway. It has no app, and leaves the usual ports to the sidecars of its machine.
    ///
    /// # Errors
    /// When a setting is out of range.
    pub fn of_gateway(layers: &Layers) -> Result<Self, Failure> {
        let wrong = |key: &str, why: String| {
            Failure::new("OUTR-0001", Exit::Usage, why).at(layers.origin(key))
        };
        let key = "gateway.listen";
        let address_text = layers.text("gateway.listen").unwrap_or_default();
        let listen = address_text.parse().ok().or_else(|| {
            Some(([127, 0, 0, 1], address_text.trim_start_matches(':').parse().ok()?).into())
        });
        let proxies = layers.list("gateway.trusted-proxies");
        let proxies = proxies
            .iter()
            .flat_map(|list| list.split(','))
            .map(str::parse)
            .collect::<Result<_, BadNetwork>>();
        let gateway = GatewaySettings {
            listen: listen.ok_or_else(|| {
                wrong(
                    key,
                    format!(
                        "{address_text:?} is neither a port nor an address such as 0.0.0.0:8080"
                    ),
                )
            })?,
            tls_dir: layers.text("gateway.tls-dir").unwrap_or_default().into(),
            trusted_proxies: proxies
                .map_err(|why| wrong("gateway.trusted-proxies", why.to_string()))?,
        };

        let mut settings =
            Self { channel: None, gateway: Some(gateway), ..Self::read(layers, "gateway", false)? };
        let PortSettings { http, grpc, metrics, .. } = &mut settings.ports;
        for port in [http, grpc].into_iter().chain(metrics) {
            if !port.explicit {
                port.number = 0;
            }
        }
        Ok(settings)
    }
}

fn app_id(layers: &Layers, fallback: &str) -> Result<String, Failure> {
    let id = layers.text("app.id").unwrap_or(fallback);
    // The id ends up in keys (`app||key`), in header values and in host names.
    let fits = |c: char| c.is_ascii_alphanumeric() || "-_.".contains(c);
    if !id.is_empty() && id.len() <= 253 && id.chars().all(fits) {
        return Ok(id.to_owned());
    }
    Err(Failure::new("OUTR-0001", Exit::Usage, format!("{id:?} cannot be an app id"))
        .at(layers.origin("app.id"))
        .help("use letters, digits, '-', '_' and '.', at most 253 of them"))
}

fn profile(layers: &Layers) -> Result<Profile, Failure> {
    let mut profile = Profile::default();
    for (key, entry) in [
        ("app.weight", "outrigger.weight"),
        ("app.zone", "outrigger.zone"),
        ("app.version", "outrigger.version"),
    ] {
        let Some(value) = layers.text(key) else { continue };
        profile.set(entry, value).map_err(|error| {
            Failure::new("OUTR-0001", Exit::Usage, format!("{value:?} cannot be {key}"))
                .at(layers.origin(key))
                .why(error)
        })?;
    }
    Ok(profile)
}

fn connection(layers: &Layers) -> AppConnection {
    let protocol = layers.text("app.protocol").unwrap_or_default();
    let protocol = match (protocol, layers.switch("app.ssl")) {
        ("http", true) => "https",
        ("grpc", true) => "grpcs",
        (protocol, _) => protocol,
    };
    let positive = |key| u32::try_from(layers.number(key)?).ok().filter(|number| *number > 0);
    let health = layers.switch("app.health.enabled").then(|| AppHealthCheck {
        path: layers.owned("app.health.path").unwrap_or_default(),
        interval: layers.duration("app.health.interval").unwrap_or_default(),
        timeout: layers.duration("app.health.timeout").unwrap_or_default(),
        threshold: positive("app.health.threshold").unwrap_or(3),
    });

    AppConnection {
        port: layers.port("app.port"),
        address: layers.owned("app.channel-address").unwrap_or_default(),
        protocol: protocol.to_owned(),
        max_concurrency: positive("app.max-concurrency"),
        health,
    }
}

fn api(layers: &Layers) -> Settings {
    let origins = layers.text("api.allowed-origins").unwrap_or_default().split(',');
    let origins = origins.map(str::trim).filter(|origin| !origin.is_empty());
    let header = size(layers, "limits.header-size", "limits.header-size-kb", 1 << 10);
    let body = size(layers, "limits.body-size", "limits.body-size-mb", 1 << 20);
    let disabled = layers.list("app.disable-init-endpoints");
    let is_asked =
        |name: &str| !disabled.iter().any(|entry| entry.trim().eq_ignore_ascii_case(name));
    Settings {
        api_token: layers.owned("api.token"),
        admin_token: layers.text("api.admin-token").and_then(AdminToken::new),
        max_body_bytes: if body == 0 { usize::MAX } else { body },
        // Dapr's 4 KiB limit is for one line; this limit is for the whole head, so it is at least 64 KiB.
        max_header_bytes: header.max(64 * 1024),
        call_timeout: layers.duration("calls.timeout").unwrap_or(Duration::MAX),
        stream_idle_timeout: layers.duration("calls.stream-silence").unwrap_or(Duration::MAX),
        allowed_origins: origins.map(ToOwned::to_owned).collect(),
        idempotency_keys: layers.switch("app.idempotency-keys"),
        log_requests: layers.switch("api.logging"),
        ask_for_actors: is_asked("config"),
        ask_for_subscriptions: is_asked("subscribe"),
        ..Settings::default()
    }
}

/// A size in bytes. The deprecated setting `old`, counted in `unit`, applies only if `key` is not set.
fn size(layers: &Layers, key: &str, old: &str, unit: u64) -> usize {
    let old = layers.number(old).and_then(|count| u64::try_from(count).ok());
    let bytes = match old {
        Some(count) if !layers.is_set(key) => count.saturating_mul(unit),
        _ => layers.bytes(key).unwrap_or_default(),
    };
    usize::try_from(bytes).unwrap_or(usize::MAX)
}

fn ports(layers: &Layers) -> Result<PortSettings, Failure> {
    let address_of = |key: &str| address(layers, key, layers.text(key).unwrap_or_default());
    let addresses = layers.list("listen-addresses");
    let addresses = addresses.iter().map(|text| address(layers, "listen-addresses", text));
    Ok(PortSettings {
        http: Port::read(layers, "http.port"),
        grpc: Port::read(layers, "grpc.port"),
        public: layers.port("http.public-port").map(|_| Port::read(layers, "http.public-port")),
        metrics: layers.switch("metrics.enabled").then(|| Port::read(layers, "metrics.port")),
        addresses: addresses.collect::<Result<_, _>>()?,
        public_address: address_of("http.public-listen-address")?,
        metrics_address: address_of("metrics.listen-address")?,
        sockets: layers.text("unix-domain-socket").map(PathBuf::from),
    })
}

#[cfg(test)]
mod tests {
    use super::AppSettings;
    use crate::{Layers, Origin, row};

    fn with(pairs: &[(&str, &str)]) -> Layers {
        let mut layers = Layers::default();
        for (key, value) in pairs {
            let origin = Origin::Flag("test".into());
            layers.set(row(key), vec![(*value).to_owned()], origin).unwrap();
        }
        layers
    }

    #[test]
    fn defaults() {
        let app = AppSettings::read(&Layers::default(), "here", false).unwrap();
        assert_eq!(app.id, "here");
        assert_eq!(app.channel, None);
        assert_eq!((app.ports.http.number, app.ports.grpc.number), (3500, 50001));
        assert!(!app.ports.http.explicit);
        assert_eq!(app.api.max_body_bytes, 4 << 20);
        assert_eq!(app.api.max_header_bytes, 64 << 10);
    }

    #[test]
    fn old_spellings_count_until_the_new_one_is_used() {
        let old = with(&[("limits.body-size-mb", "16"), ("app.ssl", "true"), ("app.port", "1")]);
        let app = AppSettings::read(&old, "a", false).unwrap();
        assert_eq!(app.api.max_body_bytes, 16 << 20);
        assert_eq!(app.channel.unwrap().protocol, "https");
        let both = with(&[("limits.body-size-mb", "16"), ("limits.body-size", "1Mi")]);
        assert_eq!(AppSettings::read(&both, "a", false).unwrap().api.max_body_bytes, 1 << 20);
    }

    #[test]
    fn values_are_read_as_leniently_as_by_dapr() {
        let given =
            with(&[("limits.body-size-mb", "0"), ("app.disable-init-endpoints", " Subscribe")]);
        let api = AppSettings::read(&given, "a", false).unwrap().api;
        assert_eq!(api.max_body_bytes, usize::MAX);
        assert!(api.ask_for_actors && !api.ask_for_subscriptions);
    }

    #[test]
    fn calls_have_no_limit_unless_one_is_set() {
        let app = AppSettings::read(&Layers::default(), "a", false).unwrap();
        let times = (app.api.call_timeout, app.api.stream_idle_timeout);
        assert_eq!(times, (std::time::Duration::MAX, std::time::Duration::MAX));
        let app = AppSettings::read(&with(&[("calls.timeout", "1500ms")]), "a", false).unwrap();
        assert_eq!(app.api.call_timeout.as_millis(), 1500);
        for (key, endless) in [("calls.timeout", "0"), ("calls.stream-silence", "721h")] {
            let origin = Origin::Flag("test".into());
            let refused = Layers::default().set(row(key), vec![endless.to_owned()], origin);
            assert_eq!(refused.unwrap_err().code(), "OUTR-0001");
        }
    }

    #[test]
    fn the_profile_is_validated_at_startup() {
        let given = with(&[("app.weight", "3"), ("app.zone", "west"), ("app.version", "7")]);
        let profile = AppSettings::read(&given, "a", false).unwrap().profile;
        assert_eq!((profile.weight, &*profile.zone, &*profile.version), (3, "west", "7"));
        let heavy = with(&[("app.weight", "1001")]);
        assert_eq!(AppSettings::read(&heavy, "a", false).unwrap_err().code(), "OUTR-0001");
    }

    #[test]
    fn ids_that_would_break_keys_are_refused() {
        for bad in ["", "a||b", "a b", "\u{e4}"] {
            assert_eq!(
                AppSettings::read(&Layers::default(), bad, false).unwrap_err().code(),
                "OUTR-0001"
            );
        }
    }
}
