//! Does one command repair 100,000 failed workflows, across a `kill -9`, while new ones keep half their rate?

use crate::{
    process::{Folder, Server, binary, outrigger_grpc, part},
    report::{Figure, rate},
    store::runtime,
    workflow_app::complete,
};
use anyhow::{Result, ensure};
use dapr_durabletask::{
    client::TaskHubGrpcClient as Client,
    task::OrchestrationContext,
    worker::{OrchestratorResult, TaskHubGrpcWorker},
};
use futures_util::{StreamExt, TryStreamExt, future::try_join_all, stream};
use std::{
    process::Command,
    sync::{
        Arc,
        atomic::{AtomicBool, AtomicU64, Ordering::Relaxed},
    },
    thread,
    time::{Duration, Instant},
};
use tokio::runtime::Runtime;
use tonic::transport::Channel;

/// How many new workflows run at a time.
const AT_ONCE: usize = 16;
/// How long their rate is measured without a batch.
const ALONE: Duration = Duration::from_secs(5);
/// How long the batch may stand still.
const STALL_TIMEOUT: Duration = Duration::from_secs(120);

/// What the activities of the workflow `order` have done.
#[derive(Default)]
struct Effects {
    is_fixed: AtomicBool,
    charged: AtomicU64,
    mailed: AtomicU64,
}

/// A runtime and its worker.
struct App {
    tasks: Runtime,
    server: Server,
    channel: Channel,
}

pub(crate) fn run() -> Result<Vec<Figure>> {
    let size = part(100_000);
    let home = Folder::new()?;
    let effects = Arc::new(Effects::default());
    let mut app = App::start(&home, &effects)?;
    app.fail_orders(size)?;
    effects.is_fixed.store(true, Relaxed);
    let begun = Instant::now();
    let alone = app.rate_until(|| begun.elapsed() >= ALONE)?;

    let begun = Instant::now();
    let batch = app.command("retry --name order --status failed --yes --no-wait -o name")?;
    let is_half_done = || effects.mailed.load(Relaxed) >= size / 2;
    let beside = app.rate_until(|| is_half_done() || begun.elapsed() > 30 * STALL_TIMEOUT)?;
    app.server.kill()?;
    drop(app);
    let app = App::start(&home, &effects)?;
    let summary = app.command(&format!("batch wait {batch}"))?;
    let took = begun.elapsed();

    let count = |status: &str| {
        let listed =
            app.command(&format!("list --name order --status {status} --limit {size} -o name"))?;
        anyhow::Ok(listed.lines().count() as u64)
    };
    let waiting = Instant::now();
    while count("running")? > 0 && waiting.elapsed() < STALL_TIMEOUT {
        thread::sleep(Duration::from_millis(200));
    }
    let completed = count("completed")?;
    let repeated = effects.charged.load(Relaxed) - size;
    let share = beside / alone;
    Ok(vec![
        Figure::new(
            &format!(
                "{size} failed workflows retried by one command, with a kill -9 in the middle"
            ),
            format!(
                "{took:.1?}; {summary}; {completed} completed, {repeated} finished steps repeated"
            ),
        )
        .goal("all, and none repeated", completed == size && repeated == 0),
        Figure::new(
            &format!(
                "new workflows meanwhile, {AT_ONCE} at a time, by their rate without the batch"
            ),
            format!("{share:.2} ({} by {})", rate(beside), rate(alone)),
        )
        .goal("at least 0.5", share >= 0.5),
    ])
}

impl App {
    fn start(home: &Folder, effects: &Arc<Effects>) -> Result<Self> {
        let tasks = runtime()?;
        let (server, grpc) = outrigger_grpc(home, &["--app-id", "flows"])?;
        let address = format!("http://127.0.0.1:{grpc}");
        let mut worker = TaskHubGrpcWorker::new(&address);
        let registry = worker.registry_mut();
        registry.add_named_orchestrator("order", |context| steps(context, ["charge", "mail"]));
        registry.add_named_orchestrator("new", |context| steps(context, ["echo", "echo"]));
        registry.add_named_activity("echo", |_, input| async move { Ok(input) });
        let noted = Arc::clone(effects);
        registry.add_named_activity("charge", move |_, input| {
            noted.charged.fetch_add(1, Relaxed);
            async move { Ok(input) }
        });
        let noted = Arc::clone(effects);
        registry.add_named_activity("mail", move |_, input| {
            let is_fixed = noted.is_fixed.load(Relaxed);
            noted.mailed.fetch_add(u64::from(is_fixed), Relaxed);
            async move {
                // The bug: it reads an address that is no JSON.
                serde_json::from_str::<String>(if is_fixed { "\"ada\"" } else { "ada" })?;
                Ok(input)
            }
        });
        drop(tasks.spawn(async move { worker.start(Default::default()).await }));
        let channel = tasks.block_on(Channel::from_shared(address)?.connect())?;
        Ok(Self { tasks, server, channel })
    }

    fn client(&self) -> Client {
        Client::from_channel(self.channel.clone())
    }

    fn fail_orders(&self, size: u64) -> Result<()> {
        let fail = async |_| {
            let mut client = self.client();
            let id =
                client.schedule_new_orchestration("order", Some("1".into()), None, None).await?;
            client.wait_for_orchestration_completion(&id, false, Some(STALL_TIMEOUT)).await?;
            anyhow::Ok(())
        };
        self.tasks.block_on(stream::iter(0..size).map(fail).buffer_unordered(64).try_collect())
    }

    /// Runs new workflows in a closed loop until `is_over`. Returns how many that were per second.
    fn rate_until(&self, is_over: impl Fn() -> bool) -> Result<f64> {
        let begun = Instant::now();
        let client = async |_| {
            let mut client = self.client();
            let mut count = 0_u32;
            while !is_over() {
                complete(&mut client, "new", 1, 1).await?;
                count += 1;
            }
            anyhow::Ok(count)
        };
        let counts = self.tasks.block_on(try_join_all((0..AT_ONCE).map(client)))?;
        Ok(f64::from(counts.into_iter().sum::<u32>()) / begun.elapsed().as_secs_f64())
    }

    /// Runs `outrigger workflow` with these arguments, and returns its output.
    fn command(&self, line: &str) -> Result<String> {
        let mut command = Command::new(binary()?);
        command.arg("workflow").args(line.split(' '));
        command.args(["--timeout", "5m", "--dapr-http-port", &self.server.port.to_string()]);
        let output = command.output()?;
        ensure!(output.status.success(), "{line}: {}", String::from_utf8_lossy(&output.stderr));
        Ok(String::from_utf8(output.stdout)?.trim().to_owned())
    }
}

async fn steps(context: OrchestrationContext, activities: [&'static str; 2]) -> OrchestratorResult {
    let input: u64 = context.input()?;
    for activity in activities {
        context.call_activity(activity, input).await?;
    }
    Ok(Some(input.to_string()))
}
