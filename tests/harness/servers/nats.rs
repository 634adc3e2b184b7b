//! A NATS server with JetStream for tests.

use super::Process;
use crate::{Folder, ports, tools, wait};
use anyhow::{Context, Result, ensure};
use std::{
    io::{BufRead, BufReader, Write},
    net::TcpStream,
    process::Command,
    sync::OnceLock,
    time::Duration,
};

/// A server. On drop it stops, and its data is removed.
#[derive(Debug)]
pub struct Nats {
    /// Where it listens, on 127.0.0.1.
    pub port: u16,
    options: Vec<String>,
    process: Option<Process>,
    folder: Folder,
}

impl Nats {
    /// The server that all tests of this process share. Each test has subjects of its own.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn shared() -> Result<&'static Self> {
        static SHARED: OnceLock<std::result::Result<Nats, String>> = OnceLock::new();
        let shared = SHARED.get_or_init(|| Self::start(&[]).map_err(|error| format!("{error:#}")));
        shared.as_ref().map_err(|error| anyhow::anyhow!("{error}"))
    }

    /// A server of the caller's own, with options as on its command line.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn start(options: &[&str]) -> Result<Self> {
        let options = options.iter().map(|option| (*option).to_owned()).collect();
        let folder = Folder::new("nats")?;
        let mut server = Self { port: ports::free(), options, process: None, folder };
        server.restart()?;
        Ok(server)
    }

    /// Starts it again, with the data and on the port that it had.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn restart(&mut self) -> Result<()> {
        let mut command = Command::new(tools::nats_server()?);
        command.args(["-js", "-a", "127.0.0.1", "-p", &self.port.to_string(), "-sd"]);
        command.arg(self.folder.path()).args(&self.options);
        self.process = Some(Process::spawn(&command, self.folder.path())?);
        wait::eventually("NATS listens", || TcpStream::connect(("127.0.0.1", self.port)).ok());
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
        format!("nats://127.0.0.1:{}", self.port)
    }

    /// Makes a stream that keeps all subjects that begin with `name.`, as an operator would.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn make_stream(&self, name: &str) -> Result<()> {
        self.make_limited_stream(name, -1)
    }

    /// Creates a stream that refuses messages beyond `bytes_max`; -1 is no limit.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn make_limited_stream(&self, name: &str, bytes_max: i64) -> Result<()> {
        let stream = serde_json::json!({
            "name": name, "subjects": [format!("{name}.>")], "storage": "file", "max_bytes": bytes_max, "discard": "new",
        });
        self.ask(&format!("STREAM.CREATE.{name}"), &stream.to_string()).map(drop)
    }

    /// Sends a request to the API of JetStream, such as `STREAM.DELETE.shop`, and returns the answer.
    ///
    /// # Errors
    /// When the server refuses.
    pub fn ask(&self, subject: &str, body: &str) -> Result<serde_json::Value> {
        let mut connection = TcpStream::connect(("127.0.0.1", self.port))?;
        connection.set_read_timeout(Some(Duration::from_secs(10)))?;
        let mut lines = BufReader::new(connection.try_clone()?).lines();
        // Tests that share a server must not get each other's answers.
        let inbox = connection.local_addr()?.port();
        let length = body.len();
        write!(
            connection,
            "CONNECT {{\"verbose\":false}}\r\nSUB answer.{inbox} 1\r\n\
             PUB $JS.API.{subject} answer.{inbox} {length}\r\n{body}\r\n"
        )?;
        let answer = lines.find(|line| line.as_ref().map_or(true, |line| line.starts_with('{')));
        let answer = answer.context("NATS hung up")??;
        ensure!(!answer.contains("\"error\""), "NATS refuses {subject}: {answer}");
        Ok(serde_json::from_str(&answer)?)
    }

    /// Three servers that are a cluster. Each is named by its index.
    ///
    /// # Errors
    /// When they cannot be started.
    pub fn cluster() -> Result<Vec<Self>> {
        let routes = [(); 3].map(|()| format!("nats://127.0.0.1:{}", ports::free()));
        let start = |(at, own): (usize, &String)| {
            let name = at.to_string();
            let all = routes.join(",");
            Self::start(&[
                "-n",
                &name,
                "--cluster_name",
                "test",
                "--cluster",
                own,
                "--routes",
                &all,
            ])
        };
        routes.iter().enumerate().map(start).collect()
    }
}
