//! A runtime with a workflow worker and clients, both on the official SDK for Rust.

use crate::{
    load::Sample,
    process::{Folder, Server, bare, binary, outrigger_on, port},
    store::{nanoseconds, runtime},
};
use anyhow::{Context, Result};
use dapr_durabletask::{
    client::TaskHubGrpcClient as Client,
    task::{OrchestrationContext, when_all},
    worker::{OrchestratorResult, TaskHubGrpcWorker},
};
use futures_util::future::try_join_all;
use std::{
    path::Path,
    sync::mpsc::{self, Receiver, Sender},
    time::{Duration, Instant, UNIX_EPOCH},
};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

/// A workflow with an input, and the output that it must have.
#[derive(Clone, Copy)]
pub(crate) struct Kind {
    name: &'static str,
    input: u64,
    output: u64,
}

/// Three activities, one after the other.
pub(crate) const STEPS: Kind = Kind { name: "steps", input: 1, output: 4 };
/// Three children at once, which do nothing.
pub(crate) const CHILDREN: Kind = Kind { name: "parent", input: 3, output: 3 };

const DAY: Duration = Duration::from_secs(24 * 60 * 60);

pub(crate) struct WorkflowApp {
    pub(crate) runtime: Runtime,
    pub(crate) server: Server,
    /// For each timer, how many microseconds after its due time the workflow's code resumed.
    pub(crate) lateness: Receiver<i64>,
    channel: Channel,
    _home: Folder,
}

impl WorkflowApp {
    pub(crate) fn start() -> Result<Self> {
        Self::start_from(&binary()?)
    }

    pub(crate) fn start_from(binary: &Path) -> Result<Self> {
        Self::start_in(Folder::new()?, binary, &[])
    }

    pub(crate) fn start_in(home: Folder, binary: &Path, flags: &[&str]) -> Result<Self> {
        let grpc = port()?;
        let flags = [&["--app-id", "flows"], flags].concat();
        let (server, _) = outrigger_on(grpc, binary, home.path(), &flags)?;
        Self::connect(home, server, grpc)
    }

    /// The same worker and clients, with [a server that stores nothing](crate::floor) in place of the runtime.
    pub(crate) fn start_on_floor() -> Result<Self> {
        let home = Folder::new()?;
        let server = bare(&home, "grpc")?;
        let grpc = server.port;
        Self::connect(home, server, grpc)
    }

    fn connect(home: Folder, server: Server, grpc: u16) -> Result<Self> {
        let runtime = runtime()?;
        let address = format!("http://127.0.0.1:{grpc}");
        let lateness = connect_worker(&runtime, &address);
        let channel = runtime.block_on(Channel::from_shared(address)?.connect())?;
        let app = Self { runtime, server, lateness, channel, _home: home };
        // Waits until the worker is connected.
        app.runtime.block_on(complete(&mut app.client(), "steps", 1, 4))?;
        Ok(app)
    }

    /// All clients share one connection.
    pub(crate) fn client(&self) -> Client {
        Client::from_channel(self.channel.clone())
    }

    /// Runs workflows of three activities in a closed loop.
    pub(crate) fn load(&self, at_once: usize, time: Duration) -> Result<Sample> {
        self.load_of(STEPS, at_once, time)
    }

    /// Runs workflows of one kind in a closed loop.
    pub(crate) fn load_of(&self, kind: Kind, at_once: usize, time: Duration) -> Result<Sample> {
        let begun = Instant::now();
        let client = async |_| {
            let mut client = self.client();
            let mut took = Vec::new();
            let running = async move {
                while begun.elapsed() < time {
                    let one = complete(&mut client, kind.name, kind.input, kind.output).await?;
                    took.push(nanoseconds(one));
                }
                anyhow::Ok(took)
            };
            tokio::spawn(running).await?
        };
        let took = self.runtime.block_on(try_join_all((0..at_once).map(client)))?;
        Ok(Sample::new(took.concat(), begun.elapsed().as_secs_f64()))
    }
}

/// Starts a worker for the runtime at `address`. Returns what becomes [`WorkflowApp::lateness`].
pub(crate) fn connect_worker(runtime: &Runtime, address: &str) -> Receiver<i64> {
    let (fired, lateness) = mpsc::channel();
    let mut worker = TaskHubGrpcWorker::new(address);
    let registry = worker.registry_mut();
    registry.add_named_orchestrator("steps", steps);
    registry.add_named_orchestrator("parent", parent);
    registry.add_named_orchestrator("waiting", waiting);
    registry.add_named_orchestrator("empty", |_| async { Ok(None) });
    registry.add_named_orchestrator("timers", move |context| timers(context, fired.clone()));
    registry.add_named_activity("add", |_, input| async move {
        Ok(Some((number(input)? + 1).to_string()))
    });
    drop(runtime.spawn(async move { worker.start(Default::default()).await }));
    lateness
}

/// Runs a workflow to its end and checks its output; returns how long that took.
pub(crate) async fn complete(
    client: &mut Client,
    name: &str,
    input: u64,
    output: u64,
) -> Result<Duration> {
    let begun = Instant::now();
    let id = client.schedule_new_orchestration(name, Some(input.to_string()), None, None).await?;
    let ended =
        client.wait_for_orchestration_completion(&id, true, Some(Duration::from_secs(120))).await?;
    let found = ended.and_then(|state| state.serialized_output);
    (found == Some(output.to_string()))
        .then(|| begun.elapsed())
        .with_context(|| format!("{name} returned {found:?}"))
}

pub(crate) fn now_us() -> i64 {
    UNIX_EPOCH.elapsed().unwrap_or_default().as_micros() as i64
}

fn number(json: Option<String>) -> serde_json::Result<u64> {
    serde_json::from_str(&json.unwrap_or_default())
}

async fn steps(context: OrchestrationContext) -> OrchestratorResult {
    let mut value: u64 = context.input()?;
    for _ in 0..3 {
        value = number(context.call_activity("add", value).await?)?;
    }
    Ok(Some(value.to_string()))
}

/// Runs the three activities, and then stays open.
async fn waiting(context: OrchestrationContext) -> OrchestratorResult {
    steps(context.clone()).await?;
    context.create_timer(DAY).await?;
    Ok(None)
}

async fn parent(context: OrchestrationContext) -> OrchestratorResult {
    let children =
        (0..context.input::<u64>()?).map(|_| context.call_sub_orchestrator("empty", (), None));
    Ok(Some(when_all(children.collect()).await?.len().to_string()))
}

/// Sets some timers that are all due at the same time.
async fn timers(context: OrchestrationContext, fired: Sender<i64>) -> OrchestratorResult {
    let (count, due_us): (u64, i64) = context.input()?;
    let delay = due_us - context.current_utc_datetime().timestamp_micros();
    let delay = Duration::from_micros(delay.try_into().unwrap_or_default());
    for timer in (0..count).map(|_| context.create_timer(delay)).collect::<Vec<_>>() {
        timer.await?;
        if !context.is_replaying() {
            let _counted = fired.send(now_us() - due_us);
        }
    }
    Ok(None)
}
