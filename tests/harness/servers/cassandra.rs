//! Cassandra for tests, from the jars that `cargo xtask tools` fetches. The nodes of a cluster have one port, and an address each.

use super::{Process, START_TIMEOUT};
use crate::{Folder, ports, tools, wait};
use anyhow::{Context, Result};
use std::{fs, net::TcpStream, process::Command};

/// The packages of Java that it reaches into.
const OPENED: &str = "java.base/java.io java.base/java.lang java.base/java.lang.reflect java.base/java.nio java.base/java.util \
    java.base/java.util.concurrent java.base/java.util.concurrent.atomic java.base/sun.nio.ch java.base/jdk.internal.misc \
    java.base/jdk.internal.ref java.rmi/sun.rmi.registry java.rmi/sun.rmi.server jdk.management/com.sun.management.internal";
const LOGGING: &str = r#"<configuration><appender name="out" class="ch.qos.logback.core.ConsoleAppender">
<encoder><pattern>%level %msg%n</pattern></encoder></appender><root level="INFO"><appender-ref ref="out"/></root></configuration>"#;

/// One node, or a cluster.
#[derive(Debug)]
pub struct Cassandra {
    /// The port for clients.
    pub port: u16,
    nodes: Vec<(Option<Process>, Folder)>,
}

impl Cassandra {
    /// Starts `count` nodes, and waits until they know each other.
    ///
    /// # Errors
    /// When they cannot be started.
    pub fn start(count: u8) -> Result<Self> {
        let port = ports::free();
        let storage_port = ports::free();
        let jars = tools::cassandra()?;
        let mut nodes = Vec::new();
        for number in 0..count {
            let folder = Folder::new("cassandra")?;
            let address = Self::address(number);
            let token = i128::from(i64::MIN) + 1 + (i128::from(number) << 64) / i128::from(count);
            let seeds = format!(
                "[{{class_name: org.apache.cassandra.locator.SimpleSeedProvider, parameters: [{{seeds: '{}'}}]}}]",
                Self::address(0)
            );
            let settings = format!(
                "{{cluster_name: test, num_tokens: 1, initial_token: '{token}', auto_bootstrap: false, endpoint_snitch: SimpleSnitch, \
                 partitioner: org.apache.cassandra.dht.Murmur3Partitioner, commitlog_sync: batch, listen_address: {address}, \
                 rpc_address: {address}, native_transport_port: {port}, storage_port: {storage_port}, seed_provider: {seeds}}}"
            );
            let mut java = Command::new(tools::installed(".tools/cassandra-java/bin/java")?);
            java.args([
                "-Xms256m",
                "-Xmx512m",
                "-XX:+UseSerialGC",
                "-XX:TieredStopAtLevel=1",
                "-Dcassandra-foreground=yes",
            ]);
            java.args([
                "-Dcassandra.skip_wait_for_gossip_to_settle=0",
                "-Dcassandra.ring_delay_ms=1000",
                // Otherwise a node gives up if the seed takes longer to start than it does.
                "-Dcassandra.allow_unsafe_join=true",
            ]);
            java.args(
                OPENED
                    .split_whitespace()
                    .map(|package| format!("--add-opens={package}=ALL-UNNAMED")),
            );
            java.arg(format!("-javaagent:{}", jars.join("jamm-0.4.0.jar").display()));
            java.arg(format!(
                "-Dlogback.configurationFile={}",
                folder.write("logback.xml", LOGGING)?.display()
            ));
            java.arg(format!(
                "-Dcassandra.config=file://{}",
                folder.write("cassandra.yaml", &settings)?.display()
            ));
            java.arg(format!("-Dcassandra.storagedir={}", folder.path().display()));
            java.arg("-cp").arg(jars.join("*")).arg("org.apache.cassandra.service.CassandraDaemon");
            nodes.push((Some(Process::spawn(&java, folder.path())?), folder));
        }
        for (number, (_, folder)) in (0..).zip(&nodes) {
            let log = || fs::read_to_string(folder.path().join("log")).unwrap_or_default();
            let knows_all = || {
                (0..count).all(|other| {
                    other == number
                        || log()
                            .contains(&format!("{}:{storage_port} is now UP", Self::address(other)))
                })
            };
            let is_ready =
                || TcpStream::connect((Self::address(number), port)).ok().filter(|_| knows_all());
            wait::poll(START_TIMEOUT, is_ready)
                .with_context(|| format!("Cassandra has not started: {}", log()))?;
        }
        Ok(Self { port, nodes })
    }

    /// The address of a node.
    #[must_use]
    pub fn address(number: u8) -> String {
        format!("127.0.77.{}", number + 1)
    }

    /// Kills a node without a graceful shutdown.
    pub fn kill(&mut self, number: usize) {
        self.nodes[number].0.take().into_iter().for_each(Process::kill);
    }
}
