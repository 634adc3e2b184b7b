//! Kafka for tests: brokers that are controllers too, from the jars that `cargo xtask tools` fetches.
//!
//! Each broker listens in four ways: open, with a login ([`USER`], by PLAIN or SCRAM, or with an unsigned JWT), with TLS, and with both. Its certificate
//! is for the name `localhost` only.

mod admin;

use super::{Process, START_TIMEOUT};
use crate::{Folder, ports, tools, wait};
use anyhow::{Context, Result, ensure};
use nix::{
    sys::signal::{Signal, kill},
    unistd::Pid,
};
use std::{
    fs,
    process::{Command, Stdio},
    sync::OnceLock,
};

/// The user and its password.
pub const USER: (&str, &str) = ("shop", "open sesame");

/// A user without any permission. It has the password of [`USER`], and logs in by PLAIN.
pub const GUEST: &str = "guest";

const CLUSTER: &str = "MkU3OEVBNTcwNTJENDM2Qg";
const STARTED: &str = "Kafka Server started";
const LISTENERS: [(&str, &str); 5] = [
    ("OPEN", "PLAINTEXT"),
    ("LOGIN", "SASL_PLAINTEXT"),
    ("TLS", "SSL"),
    ("BOTH", "SASL_SSL"),
    ("CONTROLLER", "PLAINTEXT"),
];

/// One broker, or a cluster.
#[derive(Debug)]
pub struct Kafka {
    brokers: Vec<Broker>,
}

#[derive(Debug)]
struct Broker {
    /// In the order of [`LISTENERS`].
    ports: [u16; LISTENERS.len()],
    process: Option<Process>,
    folder: Folder,
}

/// The listener that a client connects to.
#[derive(Clone, Copy, Debug)]
pub enum Listener {
    /// Plain text, without a login.
    Open,
    /// With a login.
    Login,
    /// With TLS.
    Tls,
    /// With a login over TLS.
    Both,
}

impl Kafka {
    /// The broker that all tests of this process share.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<std::result::Result<Kafka, String>> = OnceLock::new();
        let shared = SHARED.get_or_init(|| Self::start(1).map_err(|error| format!("{error:#}")));
        shared.as_ref().map_err(|error| anyhow::anyhow!("{error}"))
    }

    /// Brokers for the caller alone, which it may kill.
    ///
    /// # Errors
    /// When they cannot be started.
    pub fn start(count: usize) -> Result<Self> {
        let broker = |_| {
            let ports = std::array::from_fn(|_| ports::free());
            Ok(Broker { ports, process: None, folder: Folder::new("kafka")? })
        };
        let mut cluster = Self { brokers: (0..count).map(broker).collect::<Result<_>>()? };
        for number in 0..count {
            cluster.prepare(number)?;
        }
        for number in 0..count {
            cluster.launch(number)?;
        }
        (0..count).try_for_each(|number| cluster.wait_for(number))?;
        Ok(cluster)
    }

    /// The addresses of all brokers, with commas between them.
    #[must_use]
    pub fn addresses(&self, listener: Listener) -> String {
        let host = if matches!(listener, Listener::Open | Listener::Login) {
            "127.0.0.1"
        } else {
            "localhost"
        };
        let port = |broker: &Broker| format!("{host}:{}", broker.ports[listener as usize]);
        self.brokers.iter().map(port).collect::<Vec<_>>().join(",")
    }

    /// Kills a broker without a graceful shutdown.
    pub fn kill(&mut self, number: usize) {
        if let Some(process) = self.brokers[number].process.take() {
            process.kill();
        }
    }

    /// Starts a broker again after [`Kafka::kill`].
    ///
    /// # Errors
    /// When it does not start in time; the error holds its log.
    pub fn restart(&mut self, number: usize) -> Result<()> {
        self.launch(number)?;
        self.wait_for(number)
    }

    /// Stops a broker as an operator does: it hands its partitions over first.
    ///
    /// # Errors
    /// When it does not stop in time.
    pub fn stop(&mut self, number: usize) -> Result<()> {
        let shell = self.brokers[number].process.as_ref().context("it does not run")?.0.id();
        let children = fs::read_to_string(format!("/proc/{shell}/task/{shell}/children"))?;
        let java: i32 = children.trim().parse()?;
        kill(Pid::from_raw(java), Signal::SIGTERM)?;
        // It stays a zombie, without a command line, until its shell waits for it.
        let has_ended = || fs::read(format!("/proc/{java}/cmdline")).unwrap_or_default().is_empty();
        wait::poll(START_TIMEOUT, || has_ended().then_some(())).context("Kafka does not stop")?;
        self.kill(number);
        Ok(())
    }

    /// Restarts the first broker with a new certificate, and with `password` for the login by PLAIN.
    ///
    /// # Errors
    /// When it does not start in time.
    pub fn rotate(&mut self, password: &str) -> Result<()> {
        self.stop(0)?;
        self.make_certificate(0)?;
        self.brokers[0].folder.write("settings", &self.settings(0).replace(USER.1, password))?;
        self.restart(0)
    }

    /// The certificate by which clients know the first broker, in PEM form.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn certificate(&self) -> Result<String> {
        Ok(fs::read_to_string(self.brokers[0].folder.join("server.crt"))?)
    }

    /// The key of that certificate.
    ///
    /// # Errors
    /// When it cannot be read.
    pub fn key(&self) -> Result<String> {
        Ok(fs::read_to_string(self.brokers[0].folder.join("server.key"))?)
    }

    fn make_certificate(&self, number: usize) -> Result<()> {
        let folder = &self.brokers[number].folder;
        super::make_certificate(folder.path())?;
        let read = |name: &str| fs::read_to_string(folder.join(name));
        let pair = read("server.key")? + &read("server.crt")?;
        folder.write("pair.pem", &pair).map(drop)
    }

    fn prepare(&self, number: usize) -> Result<()> {
        self.make_certificate(number)?;
        let settings = self.brokers[number].folder.write("settings", &self.settings(number))?;
        let mut format = java("kafka.tools.StorageTool")?;
        format.args(["format", "-t", CLUSTER, "-c"]).arg(settings);
        for kind in ["SCRAM-SHA-256", "SCRAM-SHA-512"] {
            let user = format!("{kind}=[name={},password={}]", USER.0, USER.1);
            format.args(["--add-scram", &user]);
        }
        run(&mut format)
    }

    fn settings(&self, number: usize) -> String {
        let Broker { ports, folder, .. } = &self.brokers[number];
        let controllers = self.brokers.iter().enumerate();
        let voter =
            |(number, one): (usize, &Broker)| format!("{number}@127.0.0.1:{}", one.ports[4]);
        let voters = controllers.map(voter).collect::<Vec<_>>().join(",");
        let each = |text: &dyn Fn(usize) -> String, count| {
            (0..count).map(text).collect::<Vec<_>>().join(",")
        };
        let place = |index: usize| {
            let host = if (2..4).contains(&index) { "localhost" } else { "127.0.0.1" };
            format!("{}://{host}:{}", LISTENERS[index].0, ports[index])
        };
        let listeners = each(&place, LISTENERS.len());
        let protocols =
            each(&|i| format!("{}:{}", LISTENERS[i].0, LISTENERS[i].1), LISTENERS.len());
        let copies = self.brokers.len();
        let needed = self.brokers.len().div_ceil(2);
        let user = USER.0;
        let path = |name: &str| folder.join(name).display().to_string();
        let mut lines = vec![
            "process.roles=broker,controller".to_owned(),
            format!("node.id={number}"),
            format!("controller.quorum.voters={voters}"),
            format!("listeners={listeners}"),
            format!("advertised.listeners={}", each(&place, 4)),
            format!("listener.security.protocol.map={protocols}"),
            "controller.listener.names=CONTROLLER".to_owned(),
            "inter.broker.listener.name=OPEN".to_owned(),
            format!("log.dirs={}", path("data")),
            format!("default.replication.factor={copies}"),
            format!("min.insync.replicas={needed}"),
            "offsets.topic.num.partitions=4".to_owned(),
            "group.initial.rebalance.delay.ms=0".to_owned(),
            "auto.create.topics.enable=false".to_owned(),
            "broker.session.timeout.ms=3000".to_owned(),
            "broker.heartbeat.interval.ms=500".to_owned(),
            "sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-256,SCRAM-SHA-512,OAUTHBEARER".to_owned(),
            "transaction.state.log.num.partitions=1".to_owned(),
            "authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer"
                .to_owned(),
            format!("super.users=User:ANONYMOUS;User:{user};User:CN=localhost"),
            "ssl.client.auth=requested".to_owned(),
            "ssl.keystore.type=PEM".to_owned(),
            "ssl.truststore.type=PEM".to_owned(),
            format!("ssl.keystore.location={}", path("pair.pem")),
            format!("ssl.truststore.location={}", path("server.crt")),
        ];
        for topic in ["offsets.topic", "transaction.state.log", "share.coordinator.state.topic"] {
            lines.push(format!("{topic}.replication.factor={copies}"));
        }
        for log in ["transaction.state.log", "share.coordinator.state.topic"] {
            lines.push(format!("{log}.min.isr={needed}"));
        }
        lines.extend(logins());
        lines.join("\n")
    }

    fn launch(&mut self, number: usize) -> Result<()> {
        let broker = &mut self.brokers[number];
        let mut command = java("kafka.Kafka")?;
        command.arg(broker.folder.join("settings"));
        broker.process = Some(Process::spawn(&command, broker.folder.path())?);
        Ok(())
    }

    fn wait_for(&self, number: usize) -> Result<()> {
        let log = self.brokers[number].folder.join("log");
        let read = || fs::read_to_string(&log).unwrap_or_default();
        let started = wait::poll(START_TIMEOUT, || read().contains(STARTED).then_some(()));
        started.with_context(|| format!("Kafka does not start:\n{}", read()))
    }
}

/// The settings of the listeners that have a login.
fn logins() -> Vec<String> {
    let (user, password) = USER;
    let mut lines = Vec::new();
    for listener in ["login", "both"] {
        let module = "org.apache.kafka.common.security";
        lines.push(format!(
                "listener.name.{listener}.plain.sasl.jaas.config={module}.plain.PlainLoginModule required user_{user}=\"{password}\" user_{GUEST}=\"{password}\";"
            ));
        lines.push(format!(
                "listener.name.{listener}.oauthbearer.sasl.jaas.config={module}.oauthbearer.OAuthBearerLoginModule required unsecuredLoginStringClaim_sub=\"{user}\";"
            ));
        for hash in ["256", "512"] {
            lines.push(format!(
                    "listener.name.{listener}.scram-sha-{hash}.sasl.jaas.config={module}.scram.ScramLoginModule required;"
                ));
        }
    }
    lines
}

fn java(class: &str) -> Result<Command> {
    let jars = tools::kafka()?;
    let mut command = Command::new("java");
    // A small heap, and fast start-up rather than peak performance.
    command.args(["-Xms64m", "-Xmx512m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"]);
    command.arg("-Dorg.slf4j.simpleLogger.defaultLogLevel=warn");
    command.arg("-Dorg.slf4j.simpleLogger.log.kafka.server.KafkaRaftServer=info");
    command.arg("-cp").arg(jars.join("*")).arg(class);
    Ok(command)
}

fn run(command: &mut Command) -> Result<()> {
    let output = command.stdin(Stdio::null()).output();
    let output = output.with_context(|| format!("cannot run {command:?}"))?;
    let stderr = String::from_utf8_lossy(&output.stderr);
    ensure!(output.status.success(), "{command:?} failed:\n{stderr}");
    Ok(())
}
