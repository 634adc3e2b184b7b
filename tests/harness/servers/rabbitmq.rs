//! A RabbitMQ node for tests, with its management API. All its ports are on the loopback address.

use super::{Process, START_TIMEOUT};
use crate::{Folder, http, ports, tools, wait};
use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};
use std::{
    env, fs,
    net::TcpStream,
    process::Command,
    sync::{Arc, OnceLock},
};

const HOME: &str = ".tools/rabbitmq";
/// Without the first three, idle schedulers spin.
const ERLANG_FLAGS: &str = "+sbwt none +sbwtdcpu none +sbwtdio none \
    -kernel inet_dist_use_interface {127,0,0,1}";
/// How often the server looks for consumers that have timed out; by default once a minute.
const SERVER_FLAGS: &str = "-rabbit channel_tick_interval 500";
const PLUGINS: &str = "[rabbitmq_management, rabbitmq_auth_mechanism_ssl].";
/// `guest:guest`
const LOGIN: &str = "Basic Z3Vlc3Q6Z3Vlc3Q=";

/// A node. On drop it stops, and its data is removed.
#[derive(Debug)]
pub struct RabbitMq {
    /// Where it listens for AMQP.
    pub port: u16,
    management_port: u16,
    cluster_port: u16,
    process: Option<Process>,
    mapper: Arc<PortMapper>,
    folder: Folder,
}

/// `epmd`, by which Erlang's nodes find each other. If a node started it, it would outlive the test.
#[derive(Debug)]
struct PortMapper {
    port: u16,
    _process: Process,
    /// The home of its nodes, with the secret that they share.
    folder: Folder,
}

impl PortMapper {
    fn start() -> Result<Arc<Self>> {
        let port = ports::free();
        let folder = Folder::new("epmd")?;
        let mut command = Command::new(tools::installed(HOME)?.join("bin/epmd"));
        command.args(["-address", "127.0.0.1", "-port", &port.to_string()]);
        let process = Process::spawn(&command, folder.path())?;
        wait::eventually("epmd listens", || TcpStream::connect(("127.0.0.1", port)).ok());
        Ok(Arc::new(Self { port, _process: process, folder }))
    }
}

impl RabbitMq {
    /// The node that all tests of this process share. Each test has topics of its own.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<Result<RabbitMq, String>> = OnceLock::new();
        let start = || Self::start("max_message_size = 1048576").map_err(|it| format!("{it:#}"));
        SHARED.get_or_init(start).as_ref().map_err(|error| anyhow::anyhow!("{error}"))
    }

    /// A node of the caller's own, with more lines for its `rabbitmq.conf`.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(settings: &str) -> Result<Self> {
        Self::start_with(PortMapper::start()?, settings)
    }

    /// Three nodes that are a cluster.
    ///
    /// # Errors
    /// When they cannot be started.
    pub fn cluster() -> Result<Vec<Self>> {
        let mut nodes = vec![Self::start("")?];
        for _ in 1..3 {
            let node = Self::start_with(Arc::clone(&nodes[0].mapper), "")?;
            node.control(&["join_cluster", &nodes[0].name()])?;
            nodes.push(node);
        }
        Ok(nodes)
    }

    fn start_with(mapper: Arc<PortMapper>, settings: &str) -> Result<Self> {
        let port = ports::free();
        let folder = Folder::new("rabbitmq")?;
        let management_port = ports::free();
        let settings = format!(
            "listeners.tcp.1 = 127.0.0.1:{port}\nmanagement.tcp.ip = 127.0.0.1\n\
             management.tcp.port = {management_port}\n{settings}\n"
        );
        folder.write("rabbitmq.conf", &settings)?;
        folder.write("plugins", PLUGINS)?;
        let cluster_port = ports::free();
        let mut node = Self { port, management_port, cluster_port, process: None, mapper, folder };
        node.restart()?;
        Ok(node)
    }

    fn name(&self) -> String {
        format!("node{}@localhost", self.port)
    }

    /// One of RabbitMQ's programs, set up for this node.
    fn command(&self, program: &str) -> Result<Command> {
        let home = tools::installed(HOME)?;
        let folder = self.folder.path().display();
        let mut command = Command::new("env");
        command.args([
            format!("PATH={}/bin:{}", home.display(), env::var("PATH")?),
            format!("HOME={}", self.mapper.folder.path().display()),
            format!("ERL_CRASH_DUMP={folder}/dump"),
            format!("ERL_EPMD_PORT={}", self.mapper.port),
            format!("ERL_FLAGS={ERLANG_FLAGS}"),
            format!("RABBITMQ_SERVER_ADDITIONAL_ERL_ARGS={SERVER_FLAGS}"),
            format!("RABBITMQ_NODENAME={}", self.name()),
            format!("RABBITMQ_DIST_PORT={}", self.cluster_port),
            format!("RABBITMQ_CONFIG_FILE={folder}/rabbitmq.conf"),
            format!("RABBITMQ_ENABLED_PLUGINS_FILE={folder}/plugins"),
            format!("RABBITMQ_MNESIA_BASE={folder}/data"),
            format!("RABBITMQ_LOG_BASE={folder}"),
        ]);
        // The last makes the script replace itself with the server, so that a kill reaches the server.
        command.args(["LANG=C.UTF-8", "RABBITMQ_LOGS=-", "RUNNING_UNDER_SYSTEMD=true"]);
        command.arg(home.join("lib/rabbitmq/sbin").join(program));
        Ok(command)
    }

    /// Starts it again, with the data and on the ports that it had.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn restart(&mut self) -> Result<()> {
        self.process = Some(Process::spawn(&self.command("rabbitmq-server")?, self.folder.path())?);
        // It listens a moment before it has started, and until then takes its queues to be down.
        let started = wait::poll(START_TIMEOUT, || {
            self.log().find("Server startup complete")?;
            TcpStream::connect(("127.0.0.1", self.port)).ok()
        });
        started.map(drop).with_context(|| format!("RabbitMQ has not started:\n{}", self.log()))
    }

    /// Ends it as a power cut would.
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            process.kill();
        }
    }

    /// What it has logged since its last start.
    #[must_use]
    pub fn log(&self) -> String {
        fs::read_to_string(self.folder.join("log")).unwrap_or_default()
    }

    /// The address, as written in component files.
    #[must_use]
    pub fn address(&self) -> String {
        format!("amqp://127.0.0.1:{}", self.port)
    }

    /// Runs `rabbitmqctl`.
    ///
    /// # Errors
    /// When that fails.
    pub fn control(&self, arguments: &[&str]) -> Result<()> {
        let output = self.command("rabbitmqctl")?.args(arguments).output()?;
        ensure!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
        Ok(())
    }

    /// Sends a request to the management API, such as `DELETE queues/%2F/orders`.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn ask(&self, method: &str, path: &str, body: &Value) -> Result<Value> {
        let headers = [("authorization", LOGIN), ("content-type", "application/json")];
        let body = if body.is_null() { String::new() } else { body.to_string() };
        let mut connection = http::Connection::open(self.management_port)?;
        let response =
            connection.request(method, &format!("/api/{path}"), &headers, body.as_bytes())?;
        ensure!(response.status < 300, "{method} {path}: {}", response.text());
        Ok(response.json())
    }

    /// Makes the permanent queue of `group`, which gets the events of `topic` from now on.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn make_group(&self, topic: &str, group: &str) -> Result<()> {
        let exchange = json!({"type": "fanout", "durable": true});
        self.ask("PUT", &format!("exchanges/%2F/{topic}"), &exchange)?;
        self.ask("PUT", &format!("queues/%2F/{group}-{topic}"), &json!({"durable": true}))?;
        self.ask("POST", &format!("bindings/%2F/e/{topic}/q/{group}-{topic}"), &json!({})).map(drop)
    }

    /// Removes the next message of `queue`, and returns its `payload` and `properties`.
    #[must_use]
    pub fn take(&self, queue: &str) -> Option<Value> {
        let request = json!({"count": 1, "ackmode": "ack_requeue_false", "encoding": "auto"});
        self.ask("POST", &format!("queues/%2F/{queue}/get"), &request).ok()?.get(0).cloned()
    }
}
