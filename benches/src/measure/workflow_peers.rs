//! Restate and Temporal, each with a workflow of three steps, for the benchmarks that compare workflows.

use crate::{
    load::Sample,
    process::{Folder, Server, port},
    report::{median, rate, time},
};
use anyhow::{Context, Result, bail};
use std::{
    env,
    path::{Path, PathBuf},
    process::{Command, Stdio},
    time::{Duration, Instant},
};

pub(super) const ROUNDS: usize = 3;
pub(super) const SECONDS: &str = "5";

/// Workflows per second and nanoseconds at the median, round by round.
#[derive(Default)]
pub(super) struct Side {
    pub(super) rates: Vec<f64>,
    pub(super) p50s: Vec<f64>,
}

impl Side {
    pub(super) fn push(&mut self, load: &mut Command) -> Result<()> {
        let output = load.stderr(Stdio::inherit()).output()?;
        let text = String::from_utf8(output.stdout)?;
        let mut numbers = text.split_whitespace().flat_map(str::parse::<f64>);
        let (Some(rate), Some(p50)) = (numbers.next(), numbers.next()) else {
            bail!("{load:?} said {text:?}")
        };
        self.rates.push(rate);
        self.p50s.push(p50 * 1e6);
        Ok(())
    }

    pub(super) fn add(&mut self, sample: &Sample) {
        self.rates.push(sample.rate());
        self.p50s.push(sample.quantile(0.5));
    }

    pub(super) fn summary(&self) -> String {
        format!("{}, p50 {}", rate(median(self.rates.clone())), time(median(self.p50s.clone())))
    }
}

impl Side {
    /// One round on a new Restate with this number of partitions.
    pub(super) fn measure_restate(&mut self, partitions: &str, at_once: &str) -> Result<()> {
        let restate = Restate::start(partitions)?;
        let mut load = node("load.mjs")?;
        let port = restate.server.port.to_string();
        self.push(load.args([&port, at_once, SECONDS]))
            .with_context(|| format!("{}{}", restate.server.log(), restate.service.log()))
    }

    /// One round of the program `load` on a new dev server of Temporal.
    pub(super) fn measure_temporal(&mut self, mut load: Command, at_once: &str) -> Result<()> {
        let home = Folder::new()?;
        let grpc = port()?.to_string();
        let http = port()?;
        let mut command = Command::new(tools().join("temporal/bin/temporal"));
        command.args(["server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", &grpc]);
        command
            .args(["--http-port", &http.to_string(), "--db-filename"])
            .arg(home.path().join("db"));
        command.env("TEMPORAL_VERSION_CHECK_DISABLED", "1");
        let mut server = Server::start(command, http, home.path())?;
        server.wait_open()?;
        self.push(load.args([&grpc, at_once, SECONDS])).with_context(|| server.log())
    }
}

/// Where `cargo xtask bench` installs the peers.
pub(super) fn tools() -> PathBuf {
    outrigger_tests::tools::root().join(".tools")
}

/// A Restate with the workflow.
struct Restate {
    server: Server,
    service: Server,
    _home: Folder,
}

impl Restate {
    fn start(partitions: &str) -> Result<Self> {
        let home = Folder::new()?;
        let ingress = port()?;
        let admin = port()?;
        let fabric = port()?;
        let own = port()?;
        let mut service = node("service.mjs")?;
        service.arg(own.to_string());
        let mut service = Server::start(service, own, home.path())?;
        service.wait_open()?;
        let mut command = Command::new(packages()?.join("node_modules/.bin/restate-server"));
        command.arg("--base-dir").arg(home.path().join("data"));
        command.env("RESTATE_DISABLE_TELEMETRY", "true");
        command.env("RESTATE_DEFAULT_NUM_PARTITIONS", partitions);
        for (name, port) in [
            ("RESTATE_BIND_ADDRESS", fabric),
            ("RESTATE_ADMIN__BIND_ADDRESS", admin),
            ("RESTATE_INGRESS__BIND_ADDRESS", ingress),
        ] {
            command.env(name, format!("127.0.0.1:{port}"));
        }
        let mut server = Server::start(command, ingress, home.path())?;
        server.wait_open()?;
        let begun = Instant::now();
        while !register(admin, own)? {
            if begun.elapsed() > Duration::from_secs(30) {
                bail!("Restate does not take the workflow: {}", server.log());
            }
            std::thread::sleep(Duration::from_millis(100));
        }
        Ok(Self { server, service, _home: home })
    }
}

fn register(admin: u16, service: u16) -> Result<bool> {
    let url = format!("http://127.0.0.1:{admin}/deployments");
    let body = format!(r#"{{"uri":"http://127.0.0.1:{service}"}}"#);
    let mut curl = Command::new("curl");
    curl.args(["-sf", "-H", "content-type: application/json", "-d", &body, &url]);
    Ok(curl.stdout(Stdio::null()).status()?.success())
}

/// Where `cargo xtask bench workflows` has put the packages of Restate.
fn packages() -> Result<PathBuf> {
    Ok(env::var_os("RESTATE_PACKAGES").context("`cargo xtask bench` installs Restate")?.into())
}

/// Node with a `script`, whose path may be relative to Restate's packages.
pub(super) fn node(script: impl AsRef<Path>) -> Result<Command> {
    let mut command = Command::new("node");
    command.arg(packages()?.join(script));
    command.current_dir(packages()?);
    Ok(command)
}
