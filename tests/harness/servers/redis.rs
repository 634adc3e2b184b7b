//! Redis and Valkey for tests: one server, one with Sentinels, or a cluster.

use super::Process;
use crate::{Folder, ports, skip, tools, wait};
use anyhow::{Result, ensure};
use std::{
    net::TcpStream,
    path::PathBuf,
    process::{Command, Stdio},
    sync::OnceLock,
};

/// A server. On drop it stops, and its data is removed.
#[derive(Debug)]
pub struct Redis {
    /// Where it listens, on 127.0.0.1.
    pub port: u16,
    program: PathBuf,
    options: Vec<String>,
    process: Option<Process>,
    folder: Folder,
}

impl Redis {
    /// The server that all tests of this process share. Each test has keys of its own.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<std::result::Result<Redis, String>> = OnceLock::new();
        let shared = SHARED.get_or_init(|| Self::start(&[]).map_err(|error| format!("{error:#}")));
        shared.as_ref().map_err(|error| anyhow::anyhow!("{error}"))
    }

    /// A server of the caller's own, with options as on Redis's command line.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(options: &[&str]) -> Result<Self> {
        Self::start_program("redis-server".into(), options)
    }

    /// A Valkey server of the caller's own.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn valkey() -> Result<Self> {
        Self::valkey_with(&[])
    }

    /// The same, with options as on its command line.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn valkey_with(options: &[&str]) -> Result<Self> {
        let program = tools::root().join(".tools/valkey/bin/valkey-server");
        ensure!(program.exists(), "{} is missing; run `cargo xtask tools`", program.display());
        Self::start_program(program, options)
    }

    fn start_program(program: PathBuf, options: &[&str]) -> Result<Self> {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        let folder = Folder::new("redis")?;
        let mut server = Self { port: ports::free(), program, options, process: None, folder };
        server.restart()?;
        Ok(server)
    }

    /// Starts it again, with the data and on the port that it had.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn restart(&mut self) -> Result<()> {
        let port = self.port.to_string();
        let mut command = Command::new(&self.program);
        command.args(["--port", &port, "--bind", "127.0.0.1", "--save", ""]);
        command.arg("--dir").arg(self.folder.path()).args(&self.options);
        self.process = Some(run(&command, &self.folder, self.port)?);
        Ok(())
    }

    /// Ends it as a power cut would.
    pub fn kill(&mut self) {
        if let Some(process) = self.process.take() {
            process.kill();
        }
    }

    /// The address, as written in component files.
    #[must_use]
    pub fn address(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Waits until a replica has become the primary.
    pub fn wait_for_promotion(&self) {
        let promoted = || self.cli(&["ROLE"]).ok()?.contains("master").then_some(());
        wait::eventually("the replica is promoted", promoted);
    }

    /// The output of `redis-cli`.
    ///
    /// # Errors
    /// When it fails.
    pub fn cli(&self, arguments: &[&str]) -> Result<String> {
        cli(self.port, arguments)
    }

    /// Three servers that are a cluster.
    ///
    /// # Errors
    /// When they cannot be started.
    pub fn cluster() -> Result<Vec<Self>> {
        let start = |_| {
            // Otherwise the servers speak to each other on a port that is 10,000 higher, which may be taken.
            let between = ports::free().to_string();
            let options = ["--cluster-enabled", "yes", "--cluster-node-timeout", "2000"];
            Self::start(&[&options[..], &["--cluster-port", &between]].concat())
        };
        let servers = (0..3).map(start).collect::<Result<Vec<_>>>()?;
        let addresses: Vec<String> = servers.iter().map(Self::address).collect();
        let mut create = vec!["--cluster", "create"];
        create.extend(addresses.iter().map(String::as_str));
        create.push("--cluster-yes");
        cli(servers[0].port, &create)?;
        for server in &servers {
            wait::eventually("the cluster is ready", || {
                let info = server.cli(&["CLUSTER", "INFO"]).ok()?;
                info.contains("cluster_state:ok").then_some(())
            });
        }
        Ok(servers)
    }
}

/// A Sentinel that watches over a primary called `main`.
#[derive(Debug)]
pub struct Sentinel {
    /// Where it listens.
    pub port: u16,
    _process: Process,
    _folder: Folder,
}

impl Sentinel {
    /// A primary, a replica that is in sync, and a Sentinel that knows both.
    ///
    /// # Errors
    /// When they cannot be started.
    pub fn with_servers() -> Result<(Redis, Redis, Self)> {
        let primary = Redis::start(&["--repl-diskless-sync-delay", "0"])?;
        let replica = Redis::start(&["--replicaof", "127.0.0.1", &primary.port.to_string()])?;
        wait::eventually("the replica is in step", || {
            replica.cli(&["INFO", "replication"]).ok()?.contains("link_status:up").then_some(())
        });
        let sentinel = Self::start(&primary)?;
        let port = replica.port.to_string();
        wait::eventually("Sentinel knows the replica", || {
            cli(sentinel.port, &["SENTINEL", "REPLICAS", "main"])
                .ok()?
                .contains(&port)
                .then_some(())
        });
        Ok((primary, replica, sentinel))
    }

    /// The output of `redis-cli`.
    ///
    /// # Errors
    /// When it fails.
    pub fn cli(&self, arguments: &[&str]) -> Result<String> {
        cli(self.port, arguments)
    }

    /// The settings with which a component finds the primary.
    #[must_use]
    pub fn entries(&self) -> [(&'static str, String); 3] {
        [
            ("redisHost", format!("127.0.0.1:{}", self.port)),
            ("failover", "true".to_owned()),
            ("sentinelMasterName", "main".to_owned()),
        ]
    }

    /// Starts a Sentinel for `primary` with a quorum of one.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(primary: &Redis) -> Result<Self> {
        let folder = Folder::new("sentinel")?;
        let port = ports::free();
        let settings = format!(
            "port {port}\nbind 127.0.0.1\nsentinel monitor main 127.0.0.1 {} 1\n\
             sentinel down-after-milliseconds main 500\nsentinel failover-timeout main 3000\n",
            primary.port
        );
        let file = folder.write("sentinel.conf", &settings)?;
        let mut command = Command::new("redis-server");
        command.arg(file).arg("--sentinel");
        let process = run(&command, &folder, port)?;
        Ok(Self { port, _process: process, _folder: folder })
    }
}

fn run(command: &Command, folder: &Folder, port: u16) -> Result<Process> {
    let found = Command::new("redis-server").arg("--version").stdout(Stdio::null()).status();
    found.map_err(|_| skip::missing("redis-server"))?;
    let process = Process::spawn(command, folder.path())?;
    wait::eventually("Redis listens", || TcpStream::connect(("127.0.0.1", port)).ok());
    Ok(process)
}

fn cli(port: u16, arguments: &[&str]) -> Result<String> {
    let answer = Command::new("redis-cli").args(["-p", &port.to_string()]).args(arguments).output();
    let answer = answer.map_err(|_| skip::missing("redis-cli"))?;
    let text = String::from_utf8_lossy(&answer.stdout).trim_end().to_owned();
    ensure!(answer.status.success(), "redis-cli {arguments:?}: {text}");
    Ok(text)
}
