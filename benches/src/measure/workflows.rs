//! What does a workflow of three activities, or a saga of three calls, cost beside a workflow of Restate or Temporal?
//!
//! All keep their data on the same file system. Ours is run by the official Rust SDK, over the network; that of Restate by its
//! SDK for JavaScript, in whose process its steps run too; that of Temporal by its SDK for Go. Restate is asked twice: as it
//! comes, with 24 partitions, and with one.

use crate::{
    load::Sample,
    process::{Folder, Server, own_cpu, port},
    report::{Figure, median, rate, time},
    saga_app::SagaApp,
    workflow_app::WorkflowApp,
};
use anyhow::{Context, Result, bail};
use std::{
    env,
    path::PathBuf,
    process::{Command, Stdio},
    time::{Duration, Instant},
};

const ROUNDS: usize = 3;
const SECONDS: &str = "5";

/// Workflows per second and nanoseconds at the median, round by round.
#[derive(Default)]
struct Side {
    rates: Vec<f64>,
    p50s: Vec<f64>,
}

impl Side {
    fn push(&mut self, load: &mut Command) -> Result<()> {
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

    fn add(&mut self, sample: &Sample) {
        self.rates.push(sample.rate());
        self.p50s.push(sample.quantile(0.5));
    }

    fn summary(&self) -> String {
        format!("{}, p50 {}", rate(median(self.rates.clone())), time(median(self.p50s.clone())))
    }
}

/// The median of the per-round ratios.
fn ratio(ours: &[f64], theirs: &[f64]) -> f64 {
    median(ours.iter().zip(theirs).map(|(ours, theirs)| ours / theirs).collect())
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let ours = WorkflowApp::start()?;
    let sagas = SagaApp::start()?;
    let mut figures = Vec::new();
    for at_once in ["1", "64"] {
        let [mut own, mut saga, mut usual, mut one, mut temporal] = <[Side; 5]>::default();
        for _ in 0..ROUNDS {
            let count = at_once.parse()?;
            let time = Duration::from_secs(SECONDS.parse()?);
            own.add(&ours.load(count, time).with_context(|| ours.server.log())?);
            saga.add(&sagas.load(count, time).with_context(|| sagas.server.log())?);
            on_temporal(&mut temporal, at_once)?;
            for (partitions, side) in [("24", &mut usual), ("1", &mut one)] {
                let restate = Restate::start(partitions)?;
                let mut load = node("load.mjs")?;
                let port = restate.server.port.to_string();
                side.push(load.args([&port, at_once, SECONDS])).with_context(|| {
                    format!("{}{}", restate.server.log(), restate.service.log())
                })?;
            }
        }
        let question =
            format!("workflows of three activities, each step flushed, {at_once} at a time");
        let peers = [&usual, &one, &temporal];
        let beside = |ratio: f64| {
            let [usual, one, temporal] = peers.map(Side::summary);
            format!(
                "Restate, each step flushed: {usual}; with one partition: {one}; Temporal's dev server, each step committed to a SQLite file: {temporal}; ratio to the best {ratio:.2}"
            )
        };
        let figure = Figure::new(&question, own.summary());
        figures.push(if at_once == "1" {
            let ratio = peers.iter().map(|peer| ratio(&own.p50s, &peer.p50s)).fold(0.0, f64::max);
            figure.beside(beside(ratio)).goal("a third of its median", ratio <= 1.0 / 3.0)
        } else {
            let ratio =
                peers.iter().map(|peer| ratio(&own.rates, &peer.rates)).fold(f64::MAX, f64::min);
            figure.beside(beside(ratio)).goal("4x or more", ratio >= 4.0)
        });
        let [to_sdk, to_usual, to_one] =
            [&own, &usual, &one].map(|it| ratio(&saga.rates, &it.rates));
        figures.push(
            Figure::new(&format!("sagas of three calls, {at_once} at a time"), saga.summary())
                .beside(format!(
                    "ratio of rates to the workflow {to_sdk:.2}; to Restate {to_usual:.2}, with one partition {to_one:.2}"
                ))
                .goal("1x the workflow, 3x Restate", to_sdk >= 1.0 && to_usual.min(to_one) >= 3.0),
        );
    }
    Ok(figures)
}

/// `flow AT-ONCE SECONDS` and `saga AT-ONCE SECONDS`: runs only Outrigger, for profiling.
pub(crate) fn alone(arguments: &[String]) -> Result<()> {
    let [kind, at_once, seconds] = arguments else { bail!("usage: flow|saga AT-ONCE SECONDS") };
    let at_once = at_once.parse()?;
    let seconds = Duration::from_secs(seconds.parse()?);
    let (sample, cpu) = if kind == "saga" {
        let app = SagaApp::start()?;
        (app.load(at_once, seconds)?, app.server.cpu()?)
    } else {
        let app = WorkflowApp::start()?;
        (app.load(at_once, seconds)?, app.server.cpu()?)
    };
    let [server, sdk] = [cpu, own_cpu()?].map(|cpu| time(cpu * 1e9 / sample.count() as f64));
    println!(
        "{}, p50 {}, processor {server} + {sdk}",
        rate(sample.rate()),
        time(sample.quantile(0.5))
    );
    Ok(())
}

/// One round on a new dev server of Temporal.
fn on_temporal(side: &mut Side, at_once: &str) -> Result<()> {
    let home = Folder::new()?;
    let tools = outrigger_tests::tools::root().join(".tools");
    let grpc = port()?.to_string();
    let http = port()?;
    let mut command = Command::new(tools.join("temporal/bin/temporal"));
    command.args(["server", "start-dev", "--headless", "--ip", "127.0.0.1", "--port", &grpc]);
    command.args(["--http-port", &http.to_string(), "--db-filename"]).arg(home.path().join("db"));
    command.env("TEMPORAL_VERSION_CHECK_DISABLED", "1");
    let mut server = Server::start(command, http, home.path())?;
    server.wait_open()?;
    let mut load = Command::new(tools.join("temporal-load/load"));
    side.push(load.args([&grpc, at_once, SECONDS])).with_context(|| server.log())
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
        command.env("PATH", path()?).env("RESTATE_DISABLE_TELEMETRY", "true");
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

/// A `PATH` that includes Node.
fn path() -> Result<String> {
    let usual = env::var("PATH").unwrap_or_default();
    Ok(env::var("NODE_FOLDER").map_or(usual.clone(), |folder| format!("{folder}:{usual}")))
}

fn node(script: &str) -> Result<Command> {
    let mut command = Command::new("/usr/bin/env");
    command.arg("node").arg(packages()?.join(script));
    command.env("PATH", path()?).current_dir(packages()?);
    Ok(command)
}
