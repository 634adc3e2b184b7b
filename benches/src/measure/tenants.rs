//! How long does one tenant's workflow instance take, while another tenant has 100,000 queued?

use crate::{
    process::{Folder, Server, outrigger_grpc, part},
    report::{Figure, time},
    store::runtime,
};
use anyhow::{Context, Result, ensure};
use dapr_durabletask::{
    client::TaskHubGrpcClient as Client, task::OrchestrationContext, worker::TaskHubGrpcWorker,
};
use futures_util::{StreamExt, TryStreamExt, stream};
use outrigger_tests::http;
use std::time::{Duration, Instant};
use tokio::sync::watch;
use tonic::transport::Channel;

const CONFIGURATION: &str = "
apiVersion: dapr.io/v1alpha1
kind: Configuration
metadata: {name: flows}
spec: {workflow: {maxConcurrentActivityInvocations: 10}}
";
const FLAGS: [&str; 6] =
    ["--app-id", "flows", "--config", "config.yaml", "--resources-path", "import.yaml"];
/// The duration of each of an instance's two activities. With ten at a time, the backlog outlasts the measurement.
const ACTIVITY: Duration = Duration::from_millis(50);
/// How many other tenants start an instance, one after the other.
const OTHERS: usize = 20;
const GOAL: Duration = Duration::from_secs(1);

pub(crate) fn run() -> Result<Vec<Figure>> {
    let count = part(100_000);
    let mut figures = Vec::new();
    for (setting, limit) in [("only a key", ""), ("a concurrency of 50", ", concurrency: 50")] {
        let home = Folder::new()?;
        home.write("config.yaml", CONFIGURATION)?;
        let head = "apiVersion: outrigger.dev/v1\nkind: Workflow\nmetadata: {name: import}";
        let flow = format!("{{key: '${{input.tenant}}'{limit}}}");
        home.write("import.yaml", &format!("{head}\nspec: {{flow: {flow}}}\n"))?;
        runtime()?.block_on(fill(&home, count))?;
        let (server, grpc) = outrigger_grpc(&home, &FLAGS)?;
        let measured = runtime()?.block_on(measure(&server, grpc));
        let [found, slowest] = measured.with_context(|| server.log())?;
        for (what, wait) in [
            ("another's that was queued last, from the first worker after a restart", found),
            ("the slowest of 20 new ones of others, from its start request", slowest),
        ] {
            let question = format!(
                "{count} queued instances of a tenant, with {setting}: {what} to its first turn"
            );
            let [begun, ended] = [wait.begun, wait.ended].map(|it| time(it.as_nanos() as f64));
            let beside =
                format!("{} of the backlog began meanwhile; to its end: {ended}", wait.passed);
            let figure = Figure::new(&question, begun).beside(beside);
            figures.push(figure.goal("under 1 s", wait.begun < GOAL));
        }
    }
    Ok(figures)
}

async fn connect(grpc: u16) -> Result<Channel> {
    Ok(Channel::from_shared(format!("http://127.0.0.1:{grpc}"))?.connect().await?)
}

async fn start(channel: &Channel, id: &str, tenant: &str) -> Result<()> {
    let input = format!(r#"{{"tenant": "{tenant}"}}"#);
    let mut client = Client::from_channel(channel.clone());
    client.schedule_new_orchestration("import", Some(input), Some(id.to_owned()), None).await?;
    Ok(())
}

async fn wait_for_end(channel: &Channel, id: &str) -> Result<()> {
    let mut client = Client::from_channel(channel.clone());
    let timeout = Some(Duration::from_secs(120));
    let ended = client.wait_for_orchestration_completion(id, true, timeout).await?;
    ensure!(ended.is_some_and(|state| state.serialized_output.is_some()), "{id} has not completed");
    Ok(())
}

/// Queues the instances in a runtime without a worker, and stops it.
async fn fill(home: &Folder, count: u64) -> Result<()> {
    let (mut server, grpc) = outrigger_grpc(home, &FLAGS)?;
    let channel = &connect(grpc).await?;
    let one = |number| async move { start(channel, &format!("large-{number}"), "large").await };
    stream::iter(0..count).map(one).buffer_unordered(64).try_collect::<()>().await?;
    // Its id is the last in its slot too.
    start(channel, "small", "small").await?;
    server.stop()
}

/// How long an instance of a small tenant has taken.
#[derive(Default)]
struct Wait {
    begun: Duration,
    ended: Duration,
    /// How many instances of the large tenant began while it waited for its first turn.
    passed: u64,
}

/// What the worker has seen.
#[derive(Default)]
struct Seen {
    /// How many instances of the large tenant have begun.
    large: u64,
    /// When the latest instance of a small tenant began, and `large` at that time.
    small: Option<(Instant, u64)>,
}

/// Connects a worker. Returns the waits of the small tenant's queued instance, and of the slowest new instance.
async fn measure(server: &Server, grpc: u16) -> Result<[Wait; 2]> {
    let channel = connect(grpc).await?;
    let mut worker = TaskHubGrpcWorker::new(&format!("http://127.0.0.1:{grpc}"));
    let (log, seen) = watch::channel(Seen::default());
    let import = move |context: OrchestrationContext| {
        let log = log.clone();
        async move {
            let is_large = context.input::<serde_json::Value>()?["tenant"] == "large";
            if !context.is_replaying() {
                log.send_modify(|seen| match is_large {
                    true => seen.large += 1,
                    false => seen.small = Some((Instant::now(), seen.large)),
                });
            }
            context.call_activity("step", ()).await?;
            context.call_activity("step", ()).await?;
            Ok(Some("true".to_owned()))
        }
    };
    let wait_since = |since: Instant, large_before: u64| {
        let (begun, large) = seen.borrow().small.context("no small instance has begun")?;
        anyhow::Ok(Wait {
            begun: begun - since,
            ended: since.elapsed(),
            passed: large - large_before,
        })
    };
    worker.registry_mut().add_named_orchestrator("import", import);
    worker.registry_mut().add_named_activity("step", |_, _| async {
        tokio::time::sleep(ACTIVITY).await;
        Ok(None)
    });
    let connected = Instant::now();
    drop(tokio::spawn(async move { worker.start(Default::default()).await }));
    wait_for_end(&channel, "small").await?;
    let found = wait_since(connected, 0)?;
    let mut slowest = Wait::default();
    for number in 0..OTHERS {
        let id = format!("other-{number}");
        let large_before = seen.borrow().large;
        let requested = Instant::now();
        start(&channel, &id, &id).await?;
        wait_for_end(&channel, &id).await?;
        let wait = wait_since(requested, large_before)?;
        slowest = std::cmp::max_by_key(slowest, wait, |it| it.begun);
    }
    let path = "/v1.0-alpha1/workflows/queues?name=import&key=large";
    let left = http::send(server.port, "GET", path, &[], b"")?.json();
    ensure!(left["queues"][0].is_object(), "the backlog has not outlasted the measurement");
    Ok([found, slowest])
}
