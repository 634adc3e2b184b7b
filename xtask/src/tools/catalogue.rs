//! The servers and SDKs of the end-to-end tests, in groups that are installed separately.

use super::{
    absent, clients, cluster, conda, debian, debian_if_root, go_program, has_venv, javascript,
    maven, nats, python, python_environment,
};
use crate::{go::Build, shell};
use anyhow::Result;
use std::{collections::BTreeSet, path::Path};

const NODE_PINS: &str = "tests/apps/javascript";
const AZURITE_PINS: &str = "tests/apps/azurite";

/// A server or an SDK, with all that it needs.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Tool {
    /// Small programs for wrong clocks, file systems and network namespaces.
    System,
    PythonSdk,
    JavaScriptSdk,
    GoSdk,
    JavaSdk,
    /// The usual Go clients, with which connectors are compared.
    GoPeers,
    /// Dapr's own state components. They take a minute to compile, so only slow tests use them.
    PeerStores,
    /// The tools of our own Python client, which the manual's samples use too.
    Clients,
    Avro,
    Buckets,
    Cassandra,
    Chromium,
    Consul,
    Kafka,
    Kubernetes,
    Nats,
    OAuth2Proxy,
    Pebble,
    Postgres,
    RabbitMq,
    Redis,
    Vault,
}

impl Tool {
    /// Every tool, with the words by which the source of a test asks the harness for it.
    const ALL: [(Self, &[&str]); 22] = [
        (Self::System, &["Clock", "Network", "network::", "mkfs"]),
        (Self::PythonSdk, &["tools::python"]),
        (Self::JavaScriptSdk, &["tools::node", "Bucket::"]),
        (
            Self::GoSdk,
            &[
                "tools::dapr_workflow",
                "tools::dapr_actor",
                "tools::dapr_once",
                "tools::dapr_deploy",
            ],
        ),
        (Self::JavaSdk, &["tools::java_workflows"]),
        (Self::GoPeers, &["tools::usual_client"]),
        // Only `--long` needs it, which installs all tools.
        (Self::PeerStores, &[]),
        (Self::Clients, &[".tools/clients"]),
        (Self::Avro, &["tools::avro"]),
        (Self::Buckets, &["Bucket::"]),
        (Self::Cassandra, &["Cassandra::"]),
        (Self::Chromium, &[]),
        (Self::Consul, &["Consul::"]),
        (Self::Kafka, &["Kafka::"]),
        (Self::Kubernetes, &["Kubernetes::", "tools::helm"]),
        (Self::Nats, &["Nats::"]),
        (Self::OAuth2Proxy, &["tools::oauth2_proxy"]),
        (Self::Pebble, &["tools::pebble"]),
        (Self::Postgres, &["Postgres::"]),
        (Self::RabbitMq, &["RabbitMq::"]),
        (Self::Redis, &["Redis::"]),
        (Self::Vault, &["Vault::"]),
    ];

    pub(crate) fn all() -> BTreeSet<Self> {
        Self::ALL.iter().map(|(tool, _)| *tool).collect()
    }

    /// The tools that the Rust source of a test uses.
    pub(crate) fn used_by(source: &str) -> impl Iterator<Item = Self> {
        let is_used = |words: &[&str]| words.iter().any(|word| source.contains(word));
        Self::ALL.into_iter().filter(move |(_, words)| is_used(words)).map(|(tool, _)| tool)
    }

    /// Its Debian packages that this machine lacks.
    fn missing_packages(self) -> Vec<&'static str> {
        let unless_there = |path: &str, package| (!Path::new(path).exists()).then_some(package);
        match self {
            Self::System if shell::is_root() => {
                absent(&[("faketime", "faketime"), ("mkfs.xfs", "xfsprogs"), ("ip", "iproute2")])
            }
            Self::System => absent(&[("faketime", "faketime")]),
            Self::Chromium => super::browser_packages().to_vec(),
            Self::Pebble => absent(&[("pebble", "pebble")]),
            Self::Postgres => {
                let server = unless_there("/usr/lib/postgresql", "postgresql");
                let pooler = unless_there("/usr/sbin/pgbouncer", "pgbouncer");
                server.into_iter().chain(pooler).collect()
            }
            Self::Redis => absent(&[("redis-server", "redis-server")]),
            _ => Vec::new(),
        }
    }

    /// Installs what does not come from Debian.
    fn install(self) -> Result<()> {
        // Root is told that Go or Java is missing. For another user, the tests that need them are skipped.
        let has_go = shell::is_root() || shell::exists("go");
        let has_java = shell::is_root() || super::has_java();
        match self {
            Self::System | Self::Chromium | Self::Pebble | Self::Postgres => Ok(()),
            Self::GoSdk | Self::GoPeers | Self::PeerStores | Self::Nats if !has_go => Ok(()),
            Self::JavaSdk | Self::Avro | Self::Cassandra | Self::Kafka if !has_java => Ok(()),
            Self::PythonSdk => python(),
            Self::JavaScriptSdk => javascript("node", NODE_PINS),
            Self::GoSdk => {
                go_program("dapr-workflow", "tests/apps/go/client", "workflow", Build::Quick)?;
                go_program("dapr-actor", "tests/apps/go/client", "actor", Build::Quick)?;
                go_program("dapr-deploy", "tests/apps/go/client", "deploy", Build::Quick)?;
                go_program("dapr-repair", "tests/apps/go/client", "repair", Build::Quick)?;
                go_program("dapr-once", "tests/apps/go/client", "once", Build::Quick)
            }
            Self::JavaSdk => {
                maven::install("java-workflows", &[["io.dapr", "dapr-sdk-workflows", "1.19.0"]])
            }
            Self::GoPeers => go_program("usual-client", "tests/apps/go", "usual", Build::Quick),
            Self::PeerStores => go_program("dapr-state", "tests/apps/go", "state", Build::Quick),
            Self::Clients => clients(),
            Self::Avro => maven::install("avro", &[["org.apache.avro", "avro", "1.12.2"]]),
            Self::Buckets => {
                javascript("azurite", AZURITE_PINS)?;
                python_environment("moto", "tests/apps/moto-requirements.txt")
            }
            Self::Cassandra => {
                // Cassandra 5 needs the security manager, which Java 25 no longer has.
                conda("cassandra-java", &["openjdk=17.0.18"])?;
                maven::install("cassandra", &[["org.apache.cassandra", "cassandra-all", "5.0.9"]])
            }
            Self::Consul => conda("consul", &["consul=1.7.3"]),
            Self::Kafka => {
                let broker = ["org.apache.kafka", "kafka_2.13", "4.4.0"];
                // Kafka asks for an older API, which would not find this logger.
                let [api, logger] =
                    ["slf4j-api", "slf4j-simple"].map(|name| ["org.slf4j", name, "2.0.20"]);
                maven::install("kafka", &[broker, api, logger])
            }
            Self::Kubernetes => cluster::control_plane_and_helm(),
            Self::Nats => nats(Build::Quick),
            Self::OAuth2Proxy => conda("oauth2-proxy", &["oauth2-proxy=7.15.1"]),
            Self::RabbitMq => conda("rabbitmq", &["rabbitmq-server=4.2.5"]),
            Self::Redis => conda("valkey", &["valkey-server=9.1.0"]),
            Self::Vault => conda("vault", &["vault=2.0.1"]),
        }
    }
}

/// Installs `tools`.
pub(crate) fn install(tools: &BTreeSet<Tool>) -> Result<()> {
    // Without these, the other tools cannot be installed, or most tests cannot run.
    let mut essential = absent(&[("curl", "curl"), ("openssl", "openssl")]);
    if !shell::exists("python3") || !has_venv() {
        essential.extend(["python3", "python3-venv"]);
    }
    debian(&essential)?;
    let packages: BTreeSet<&str> = tools.iter().flat_map(|tool| tool.missing_packages()).collect();
    debian_if_root(&Vec::from_iter(packages))?;
    tools.iter().try_for_each(|tool| tool.install())
}
