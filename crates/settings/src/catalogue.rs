//! The catalogue of all settings, each defined once: its key in files, flag, variables, default and meaning.
//!
//! From this one table come the flags of `run` and `sidecar`, the keys of `outrigger.yaml`, the variables
//! `OUTRIGGER__SECTION__NAME`, the output of `outrigger config` and the reference page. A new setting needs a row here,
//! and a field that reads it in `app.rs` or `node.rs`.

/// The variable in which the controller gives a pod the roots of the store.
pub const ROOT_VARIABLE: &str = "OUTRIGGER_STORE_ROOT";

/// The type of a setting's value.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum ValueType {
    /// Any text.
    Text,
    /// A path of a file or folder.
    Path,
    /// `true` or `false`; as a flag, its bare presence means `true`.
    Switch,
    /// A port; 0 or less means "choose" or "none".
    Port,
    /// A whole number.
    Number,
    /// A duration; a plain number counts seconds.
    Seconds,
    /// A duration; a plain number counts milliseconds.
    Millis,
    /// A size such as `4Mi` or `65536`.
    Bytes,
    /// Several values: the flag repeats, a variable separates with commas.
    List,
    /// A log level, or a filter.
    Level,
    /// One of these words.
    OneOf(&'static [&'static str]),
}

/// One setting.
#[derive(Debug)]
pub struct Setting {
    /// The key in `outrigger.yaml`, dots between sections.
    pub key: &'static str,
    /// The flag, without dashes.
    pub flag: &'static str,
    /// The one-letter flag.
    pub short: Option<char>,
    /// Other spellings of the flag.
    pub aliases: &'static [&'static str],
    /// Variables that set it besides `OUTRIGGER__...`, weakest first.
    pub env: &'static [&'static str],
    /// The value where none is given; `None` for unset.
    pub default: Option<&'static str>,
    /// The type of the value.
    pub value_type: ValueType,
    /// The minimum and maximum value.
    pub bounds: Option<(&'static str, &'static str)>,
    /// The help text, in one sentence.
    pub help: &'static str,
    /// Whether the value must not be shown.
    pub secret: bool,
    /// Whether the setting is accepted but has no effect in this build.
    pub inert: bool,
}

const fn setting(key: &'static str, flag: &'static str, value_type: ValueType) -> Setting {
    Setting {
        key,
        flag,
        short: None,
        aliases: &[],
        env: &[],
        default: None,
        value_type,
        bounds: None,
        help: "",
        secret: false,
        inert: false,
    }
}

const fn text(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Text)
}

const fn path(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Path)
}

const fn switch(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Switch)
}

const fn port(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Port)
}

const fn number(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Number)
}

const fn seconds(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Seconds)
}

const fn millis(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Millis)
}

const fn bytes(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::Bytes)
}

const fn list(key: &'static str, flag: &'static str) -> Setting {
    setting(key, flag, ValueType::List)
}

const fn one_of(key: &'static str, flag: &'static str, words: &'static [&'static str]) -> Setting {
    setting(key, flag, ValueType::OneOf(words))
}

impl Setting {
    const fn help(self, help: &'static str) -> Self {
        Self { help, ..self }
    }

    /// For a flag that tools of Dapr pass and that this build accepts without acting on it.
    const fn inert(self) -> Self {
        let help = "Accepted so that existing command lines work; has no effect here.";
        Self { inert: true, help, ..self }
    }

    const fn short(self, letter: char) -> Self {
        Self { short: Some(letter), ..self }
    }

    const fn alias(self, aliases: &'static [&'static str]) -> Self {
        Self { aliases, ..self }
    }

    const fn env(self, env: &'static [&'static str]) -> Self {
        Self { env, ..self }
    }

    const fn default(self, value: &'static str) -> Self {
        Self { default: Some(value), ..self }
    }

    const fn between(self, least: &'static str, most: &'static str) -> Self {
        Self { bounds: Some((least, most)), ..self }
    }

    const fn secret(self) -> Self {
        Self { secret: true, ..self }
    }

    /// The variable `OUTRIGGER__SECTION__NAME`.
    pub fn variable(&self) -> String {
        let name = self.key.replace('.', "__").replace('-', "_").to_ascii_uppercase();
        format!("OUTRIGGER__{name}")
    }
}

/// The variables that an app is not given: those of every secret except the tokens between it and its runtime.
pub fn withheld_variables() -> Vec<String> {
    let is_withheld = |setting: &&Setting| {
        setting.secret && !["api.token", "app.api-token"].contains(&setting.key)
    };
    let names = |setting: &'static Setting| {
        setting.env.iter().map(ToString::to_string).chain([setting.variable()])
    };
    CATALOGUE.iter().filter(is_withheld).flat_map(names).collect()
}

/// The row of `key`.
pub fn find(key: &str) -> Option<&'static Setting> {
    CATALOGUE.iter().find(|setting| setting.key == key)
}

const PROTOCOLS: &[&str] = &["http", "https", "h2c", "grpc", "grpcs"];

/// All settings, in the order they are shown.
pub static CATALOGUE: &[Setting] = &[
    // The app.
    text("app.id", "app-id")
        .short('a')
        .env(&["APP_ID"])
        .help("Name under which other apps reach this one."),
    port("app.port", "app-port").short('p').env(&["APP_PORT"]).help("Port the app listens on."),
    one_of("app.protocol", "app-protocol", PROTOCOLS)
        .short('P')
        .default("http")
        .env(&["APP_PROTOCOL"])
        .help("How to talk to the app."),
    text("app.channel-address", "app-channel-address")
        .default("127.0.0.1")
        .env(&["APP_CHANNEL_ADDRESS"])
        .help("Address the app listens on."),
    number("app.max-concurrency", "app-max-concurrency")
        .default("-1")
        .help("Maximum number of concurrent calls to the app; -1 for no limit."),
    switch("app.idempotency-keys", "idempotency-keys")
        .default("false")
        .help("Handle each Idempotency-Key once, and answer repeats with the stored response."),
    text("app.api-token", "app-api-token")
        .env(&["APP_API_TOKEN"])
        .secret()
        .help("Token sent to the app with every call."),
    switch("app.ssl", "app-ssl").help("Old spelling of --app-protocol https or grpcs."),
    switch("app.health.enabled", "enable-app-health-check")
        .default("false")
        .help("Probe the app, and hold back work while it is not healthy."),
    text("app.health.path", "app-health-check-path")
        .default("/healthz")
        .help("Path of the HTTP probe."),
    seconds("app.health.interval", "app-health-probe-interval")
        .default("5")
        .help("Time between probes; a plain number counts seconds."),
    millis("app.health.timeout", "app-health-probe-timeout")
        .default("500")
        .help("Time a probe may take; a plain number counts milliseconds."),
    number("app.health.threshold", "app-health-threshold")
        .default("3")
        .help("Failed probes in a row that make the app unhealthy."),
    seconds("app.hang-timeout", "app-hang-timeout")
        .between("1s", "24h")
        .help("Restart an app that `run` has started if no liveness probe succeeds for this long; off when unset."),
    seconds("app.start-timeout", "app-start-timeout")
        .default("5m")
        .between("1s", "24h")
        .help("Takes the place of --app-hang-timeout until the app's first successful probe."),
    text("app.liveness-path", "app-liveness-path")
        .help("Path of the liveness probe, which must respond with 2xx; when unset, any response to the health check counts."),
    bytes("app.max-memory", "app-max-memory")
        .help("Restart an app that `run` has started if its processes use more memory than this; off when unset."),
    list("app.disable-init-endpoints", "disable-init-endpoints")
        .help("Start-up probes to skip: config, subscribe."),
    number("app.weight", "app-weight")
        .default("1")
        .help("Share of the calls that this instance gets in relation to others, 0 to 1000."),
    text("app.zone", "app-zone")
        .help("Location of this instance; callers of the same zone come first."),
    text("app.version", "app-version").help("Version of the app, by which a rollout divides its work."),
    // Ports.
    port("http.port", "dapr-http-port")
        .short('H')
        .alias(&["http-port"])
        .default("3500")
        .help("Port of the HTTP API."),
    port("grpc.port", "dapr-grpc-port")
        .short('G')
        .alias(&["grpc-port"])
        .default("50001")
        .help("Port of the gRPC API."),
    port("http.public-port", "dapr-public-port")
        .help("Port that serves health and metadata only; off when unset."),
    text("http.public-listen-address", "dapr-public-listen-address")
        .default("127.0.0.1")
        .help("Address of the public port."),
    list("listen-addresses", "dapr-listen-addresses")
        .default("127.0.0.1")
        .help("Addresses the APIs listen on."),
    path("unix-domain-socket", "unix-domain-socket")
        .short('u')
        .help("Folder for Unix sockets to serve the APIs on, instead of ports."),
    switch("metrics.enabled", "enable-metrics").default("true").help("Serve metrics."),
    port("metrics.port", "metrics-port").short('M').default("9090").help("Port of the metrics."),
    text("metrics.listen-address", "metrics-listen-address")
        .default("127.0.0.1")
        .help("Address of the metrics port."),
    // The gateway.
    text("gateway.listen", "gateway-listen").default("127.0.0.1:8080").help("Address of a gateway that has no Gateway resource."),
    path("gateway.tls-dir", "tls-dir").default("tls").help("Folder with a folder for each certificate of a gateway, with tls.crt and tls.key."),
    list("gateway.trusted-proxies", "trusted-proxies").help("Addresses and ranges whose forwarding headers a gateway believes."),
    // The console.
    switch("console.enabled", "enable-console")
        .help("Serve the web console [default: with `run`, and wherever its port is set]."),
    port("console.port", "console-port")
        .default("3580")
        .help("Port of the console; if it is taken, the next free one is used."),
    text("console.listen-address", "console-listen-address")
        .default("127.0.0.1")
        .help("Address of the console. Any but a loopback address needs TLS or a proxy."),
    list("console.hosts", "console-host")
        .help("Host names under which browsers reach the console, besides localhost."),
    path("console.tls-cert", "console-tls-cert").help("The console's certificate chain, as PEM."),
    path("console.tls-key", "console-tls-key").help("The key of that certificate, as PEM."),
    switch("console.behind-proxy", "console-behind-proxy")
        .default("false")
        .help("A proxy in front of the console provides TLS."),
    text("console.trace-url", "trace-url")
        .help("Link from a trace in the console to another tool, with {id} for the trace's id."),
    bytes("history.size", "history-size")
        .default("128Mi")
        .help("Room in the store for the counts behind the console and SLOs; 0 records neither counts nor spans."),
    // The API.
    text("api.token", "dapr-api-token")
        .env(&["DAPR_API_TOKEN"])
        .secret()
        .help("Token that callers of the API must send."),
    text("api.admin-token", "admin-token")
        .env(&["OUTRIGGER_ADMIN_TOKEN"])
        .secret()
        .help("Token that operators' routes need, such as pause, redrive and changes of flags; open when unset."),
    switch("api.logging", "enable-api-logging").default("false").help("Log every API call."),
    text("api.allowed-origins", "allowed-origins").help(
        "Origins of web pages that may read responses, separated by commas; `*` for all, none when unset.",
    ),
    number("limits.threads", "threads").between("1", "1024").help(
        "Threads that serve requests. When unset, a gateway or a node of a cluster has one for each core that it may use, but at least two. Any other runtime has two to four.",
    ),
    bytes("limits.body-size", "max-body-size").default("4Mi").help("Largest request body; -1 or 0 for no limit."),
    bytes("limits.body-memory", "max-body-memory")
        .default("512Mi")
        .help("Memory limit for all request and response bodies together; beyond it, 503."),
    bytes("limits.header-size", "read-buffer-size")
        .default("4Ki")
        .help("Largest request head; less than 64Ki counts as 64Ki."),
    number("limits.body-size-mb", "dapr-http-max-request-size")
        .help("Old spelling of --max-body-size, in MB."),
    number("limits.header-size-kb", "dapr-http-read-buffer-size")
        .help("Old spelling of --read-buffer-size, in KB."),
    // Call timeouts.
    seconds("calls.timeout", "call-timeout").between("1ns", "720h").help(
        "Time a call to another app may wait for its response, and for each chunk of it, \
              when neither its caller nor a policy names one; no limit unless set.",
    ),
    seconds("calls.stream-silence", "call-stream-silence").between("1ns", "720h").help(
        "Time a gRPC call without a deadline, or a stream of server-sent events, may be \
              silent; no limit unless set.",
    ),
    // Other hosts, and the identities of the apps.
    switch("mtls.enabled", "enable-mtls").help(
        "Give the apps identities, and serve calls of other hosts over mutual TLS; on when \
              any of the identity settings is used.",
    ),
    text("identity.ca", "ca").help(
        "Where certificates come from: `local` for the authority in this data folder, or \
              the https://host:port of the runtime that has it.",
    ),
    text("identity.join-token", "join-token")
        .env(&["OUTRIGGER_JOIN_TOKEN"])
        .secret()
        .help("Token of `outrigger ca token`, for the first start on a host that joins."),
    path("identity.dir", "identity-dir").help(
        "Folder with tls.crt, tls.key and ca.crt of another certificate authority, or one \
              such folder for each app id in it; read again when they change.",
    ),
    text("identity.trust-domain", "trust-domain")
        .default("public")
        .help("Trust domain of an authority that is made at this start."),
    seconds("identity.certificate-ttl", "certificate-ttl").default("24h").help(
        "Lifetime of the certificates that the local authority issues; they are renewed after two \
              thirds of it. Also the lifetime of those that a node gives to pods.",
    ),
    seconds("identity.clock-skew", "clock-skew")
        .default("15m")
        .help("How much the clocks of two hosts may differ."),
    port("peer.port", "dapr-internal-grpc-port")
        .short('I')
        .alias(&["internal-grpc-port", "peer-port"])
        .default("50002")
        .help("Port for runtimes of other hosts; used only with an identity."),
    text("peer.listen-address", "dapr-internal-grpc-listen-address")
        .alias(&["peer-listen-address"])
        .default("127.0.0.1")
        .help("Address of the port for runtimes of other hosts."),
    port("peer.direct-port", "direct-port").default("0").help(
        "Port at which runtimes of other hosts that share the store call this one; 0 is any free one.",
    ),
    text("peer.direct-address", "direct-address").help(
        "HOST:PORT that leads to --direct-port from other hosts, behind NAT or a container's port mapping.",
    ),
    switch("peer.strict-app-ids", "strict-app-ids")
        .env(&["OUTRIGGER_STRICT_APP_IDS"])
        .default("false")
        .help("Let a call reach an app of another namespace only if it names the app as ID.NAMESPACE."),
    seconds("peer.suspect-after", "suspect-after").between("2s", "720h").help(
        "Time without heartbeats after which calls skip a runtime that shares the data folder, at \
              least 2 s; judged by the usual gaps between its heartbeats when unset.",
    ),
    // Resources.
    text("namespace", "namespace").env(&["NAMESPACE"]).help("Namespace of the apps."),
    list("resources.paths", "resources-path")
        .short('d')
        .alias(&["components-path"])
        .help("Folders or files of resources; repeatable."),
    list("config.paths", "config").short('c').help("Files of kind Configuration; later ones win."),
    one_of("components.mode", "components", &["auto", "real", "embedded"]).help(
        "Where external component types are served from: the real system, the embedded \
              store, or (auto) the embedded store when nothing listens at a loopback address.",
    ),
    path("components.program", "components-program")
        .env(&["OUTRIGGER_COMPONENTS_PROGRAM"])
        .help("Path of outrigger-components, if it is neither beside this program nor in PATH."),
    switch("resources.strict", "strict-resources")
        .default("false")
        .help("Refuse a start or a reload for every warning about the files and the tokens."),
    switch("resources.allow-leftovers", "allow-leftovers").default("false").help("Start although work waits for a component that is gone."),
    switch("resources.default-components", "default-components")
        .env(&["OUTRIGGER_DEFAULT_COMPONENTS"])
        .default("true")
        .help("Give the default components to an app whose files have no component."),
    switch("resources.require-secrets", "require-secrets")
        .env(&["OUTRIGGER_REQUIRE_SECRETS"])
        .default("false")
        .help("Refuse a start or a reload if a secretKeyRef cannot be resolved, instead of using an empty value."),
    text("kubernetes.controller", "controller")
        .env(&["OUTRIGGER_CONTROLLER"])
        .help("URL of the Kubernetes controller, to get the resources from it instead of from files."),
    text("kubernetes.controller-root", "controller-root")
        .env(&["OUTRIGGER_CONTROLLER_ROOT"])
        .help("Root certificate of the controller, in PEM format."),
    switch("secrets.disable-builtin-k8s", "disable-builtin-k8s-secret-store")
        .default("false")
        .help("With the controller, leave out the built-in secret store `kubernetes`."),
    switch("reload.enabled", "hot-reload")
        .default("true")
        .help("Follow changes of resource files without a restart."),
    seconds("reload.interval", "hot-reload-reconcile-interval")
        .default("60")
        .help("Time between full comparisons of resources, besides file events."),
    // The data.
    path("data.dir", "data-dir").env(&["OUTRIGGER_DATA_DIR"]).help("Folder that holds all stored data."),
    text("data.store", "store").env(&["OUTRIGGER_STORE"]).help(
        "Keep the data elsewhere: outrigger://HOST:50002 for the data folder of another host (the first time with --join-token), outrigger://NODE,NODE,NODE for a cluster (with --cluster-secret), or postgres://USER@HOST/DATABASE.",
    ),
    switch("data.ephemeral", "ephemeral")
        .default("false")
        .help("Keep all data in memory; it is lost at exit."),
    switch("data.ready-with-store", "ready-with-store")
        .env(&["OUTRIGGER_READY_WITH_STORE"])
        .default("false")
        .help("Fail the readiness probe until the store has responded once; on a node of a cluster, until it has caught up and the other nodes reach it."),
    // Backups.
    text("backup.to", "backup-to").help("Back up the store on a schedule: to s3://BUCKET/PREFIX, az://CONTAINER/PREFIX or a folder."),
    seconds("backup.every", "backup-every").default("1m").between("1s", "30d").help("Time between two incremental backups."),
    seconds("backup.full-every", "backup-full-every").default("1d").between("1s", "365d").help("Time between two full backups."),
    seconds("backup.keep", "backup-keep").default("7d").between("1s", "3650d").help("How far back a restore can go."),
    list("backup.recipients", "backup-recipient").secret().help("Public age key to which backups are encrypted; unencrypted when unset."),
    // A node of a cluster. Its data folder remembers these.
    text("cluster.address", "cluster").env(&["OUTRIGGER_CLUSTER"]).help(
        "Make the data folder a node of a cluster, which the others reach at this HOST:PORT; without --join, the first one.",
    ),
    text("cluster.join", "join").env(&["OUTRIGGER_JOIN"]).secret().help(
        "Join a cluster: the token of `outrigger cluster token`, or the addresses of all nodes together with --cluster-secret.",
    ),
    text("cluster.secret", "cluster-secret").env(&["OUTRIGGER_CLUSTER_SECRET"]).secret().help(
        "The cluster's secret, of at least 32 random characters, or a token of `outrigger cluster token`; the first node makes one when unset.",
    ),
    text("cluster.previous-secret", "cluster-previous-secret")
        .env(&["OUTRIGGER_CLUSTER_PREVIOUS_SECRET"])
        .secret()
        .help("While the cluster's secret changes: the one that --cluster-secret replaces."),
    switch("cluster.admit-pods", "admit-pods").env(&["OUTRIGGER_ADMIT_PODS"]).default("false").help(
        "On a node: give Kubernetes pods a certificate for their namespace, in exchange for their service account token.",
    ),
    switch("cluster.private-backlog", "private-backlog").default("false").help(
        "On Kubernetes: report the backlog of another namespace only for the token of a service account in it.",
    ),
    path("pod.token-file", "pod-token-file")
        .env(&["OUTRIGGER_POD_TOKEN_FILE"])
        .help("File with this pod's service account token for the audience outrigger; the controller sets it."),
    text("pod.store-root", "store-root").env(&[ROOT_VARIABLE]).help(
        "The public root of the cluster, which a pod has in place of --cluster-secret; the controller sets it.",
    ),
    millis("cluster.election-timeout", "election-timeout").default("400ms").between("100ms", "10s").help(
        "A node that has not heard from the leader for 1.5 to 2 times this starts an election; the same on all nodes.",
    ),
    one_of("cluster.voters", "cluster-voters", &["3", "5"]).env(&["OUTRIGGER_CLUSTER_VOTERS"]).help(
        "How many nodes are meant to vote. With 5, the fourth and fifth become voters without `outrigger cluster promote`.",
    ),
    // The process.
    setting("log.level", "log-level", ValueType::Level).help("debug, info, warn, error, or a filter."),
    one_of("log.format", "log-format", &["auto", "text", "json"])
        .help("Format of log lines; auto is text on a terminal and JSON elsewhere."),
    path("log.file", "log-file").help("File that log lines go to as well."),
    switch("log.as-json", "log-as-json").default("false").help("Short for --log-format json."),
    seconds("shutdown.grace", "dapr-graceful-shutdown-seconds")
        .default("5")
        .help("Time that work in flight gets at shutdown."),
    seconds("shutdown.block", "dapr-block-shutdown-duration")
        .help("Time to go on serving after the first signal, or until the app is unhealthy."),
    // Accepted, without effect.
    switch("profiling.enabled", "enable-profiling").inert(),
    port("profiling.port", "profile-port").inert(),
    text("mode", "mode").inert(),
    text("placement.address", "placement-host-address").inert(),
    text("scheduler.address", "scheduler-host-address").inert(),
    number("scheduler.job-streams", "scheduler-job-streams").inert(),
    text("actors.disseminate-timeout", "actors-disseminate-timeout").inert(),
    text("actors.service", "actors-service").inert(),
    text("reminders.service", "reminders-service").inert(),
    text("control-plane.address", "control-plane-address").inert(),
    text("control-plane.namespace", "control-plane-namespace").inert(),
    text("control-plane.trust-domain", "control-plane-trust-domain").inert(),
    text("sentry.address", "sentry-address").inert(),
    list("sentry.jwt-audiences", "sentry-request-jwt-audiences").inert(),
    path("runtime.path", "runtime-path").inert(),
    seconds("bindings.options-timeout", "app-binding-options-timeout").inert(),
];

/// The catalogue row of `key`. Panics if there is none, so use it only for keys written in the code.
pub fn row(key: &str) -> &'static Setting {
    find(key).unwrap_or_else(|| {
        unreachable!("no setting {key}: the catalogue has it, or the code is wrong")
    })
}

#[cfg(test)]
mod tests {
    use super::CATALOGUE;
    use std::collections::BTreeSet;

    #[test]
    fn no_key_flag_or_letter_twice() {
        let mut names = BTreeSet::new();
        for setting in CATALOGUE {
            assert!(names.insert(setting.key.to_owned()), "{}", setting.key);
            for flag in setting.aliases.iter().chain([&setting.flag]) {
                assert!(names.insert(format!("--{flag}")), "{flag}");
            }
            if let Some(letter) = setting.short {
                assert!(names.insert(format!("-{letter}")), "{letter}");
            }
        }
    }
}
