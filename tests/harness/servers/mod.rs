//! Servers of other systems, started for tests: a file for each.
//!
//! Tests of one process share a server. Servers end with the test process, even when that is killed: each runs under a
//! shell that waits for the end of its standard input.

pub mod bucket;
pub mod cassandra;
pub mod consul;
pub mod kafka;
pub mod kubernetes;
pub mod nats;
pub mod postgres;
pub mod rabbitmq;
pub mod redis;
pub mod systems;
pub mod vault;

pub use bucket::Bucket;
pub use cassandra::Cassandra;
pub use consul::Consul;
pub use kafka::Kafka;
pub use kubernetes::Kubernetes;
pub use nats::Nats;
pub use postgres::Postgres;
pub use rabbitmq::RabbitMq;
pub use redis::Redis;
pub use systems::System;
pub use vault::Vault;

use anyhow::{Context, Result, ensure};
use std::{
    io::Write,
    path::Path,
    process::{Child, Command, Stdio},
    time::Duration,
};

/// How long a large server may take to start. Beside other tests on a busy machine, Kafka needs over a minute.
const START_TIMEOUT: Duration = Duration::from_secs(240);

/// Kills the program with SIGKILL, and removes its folder unless it reads `keep`.
const WATCH: &str = r#"folder=$1; shift; "$@" & server=$!; read -r word
kill -KILL $server; wait $server; [ "$word" = keep ] || rm -rf "$folder""#;

/// A process that ends when this is dropped, and when the test process ends.
#[derive(Debug)]
pub struct Process(Child);

impl Process {
    /// Starts `command`, whose data is in `folder`; the folder is removed when the process ends.
    ///
    /// # Errors
    /// When there is no shell.
    pub fn spawn(command: &Command, folder: &Path) -> Result<Self> {
        let mut watched = Command::new("sh");
        watched.args(["-c", WATCH, "sh"]).arg(folder).arg(command.get_program());
        watched.args(command.get_args()).stdin(Stdio::piped());
        let log = std::fs::File::create(folder.join("log"))?;
        watched.stdout(log.try_clone()?).stderr(log);
        let child = watched.spawn().with_context(|| format!("cannot start {command:?}"))?;
        Ok(Self(child))
    }

    /// Ends the process as a power cut would, and keeps its folder.
    pub fn kill(mut self) {
        let written = self.0.stdin.take().map(|mut input| input.write_all(b"keep\n"));
        drop(written);
        drop(self.0.wait());
    }
}

impl Drop for Process {
    fn drop(&mut self) {
        drop(self.0.stdin.take());
        drop(self.0.wait());
    }
}

/// Makes `server.key` and `server.crt` in `folder`, in PEM form: a certificate for the name `localhost` that no authority signed.
///
/// # Errors
/// When `openssl` is missing or fails.
pub fn make_certificate(folder: &Path) -> Result<()> {
    let mut make = Command::new("openssl");
    make.args(["req", "-x509", "-newkey", "rsa:2048", "-nodes", "-days", "30", "-subj"]);
    make.args(["/CN=localhost", "-addext", "subjectAltName=DNS:localhost", "-addext"]);
    make.args(["basicConstraints=critical,CA:FALSE", "-keyout", "server.key"]);
    let made = make.args(["-out", "server.crt"]).current_dir(folder).output()?;
    ensure!(made.status.success(), "{}", String::from_utf8_lossy(&made.stderr));
    Ok(())
}
